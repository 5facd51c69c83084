// The entry point of the scripts. Every page also works without them.

import './connection.js';
import './forms.js';
import './keys.js';
import './preferences.js';
