//! The library paths of earlier releases still compile.

#![expect(unused_imports, reason = "that they resolve is the test")]

include!("04e96b8/paths.rs");
include!("43d448b/paths.rs");

// Paths of 43d448b that the next two releases lacked.
const _: () = {
    use raftq::cli::asks::Span;
    use raftq::jobs::{afters::Afters, books::Books};
    use raftq::net::flights::Flights;
    use raftq::net::inbox::{Attendant, ShortWay};
    use raftq::sim::shadow::Shadow;
    use raftq::worker::runner::{BuiltIn, BuiltInConfig};
};

#[test]
fn old_import_paths_resolve_to_the_same_types() {
    use std::any::TypeId;
    assert_eq!(TypeId::of::<raftq::client::client::Client>(), TypeId::of::<raftq::Client>());
    assert_eq!(TypeId::of::<raftq::client::context::Context>(), TypeId::of::<raftq::Context>());
    assert_eq!(TypeId::of::<raftq::jobs::resident::Job>(), TypeId::of::<raftq::queue::job::Job>());
}
