//! Rejects a server build for a system other than Linux.
//!
//! `compile_error!` would not stop the compiler, and hundreds of other errors would follow it.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is_linux = env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux");
    if env::var_os("CARGO_FEATURE_SERVER").is_some() && !is_linux {
        println!(
            "cargo::error=the raftq server runs only on Linux. For the client library, depend on \
             raftq with `default-features = false, features = [\"json\", \"tls\"]`"
        );
    }
}
