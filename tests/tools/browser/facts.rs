//! What the pages state, in a real browser: causes, counts, health and the past.
