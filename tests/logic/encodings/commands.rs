//! The log entries of the commands that have several encodings.
//!
//! A line of `commands.txt` has an entry, and the name and description that `raftq log` prints.

use raftq::queue::codec::{decode, encode};

#[test]
fn commands_keep_their_recorded_bytes_and_names() {
    for line in include_str!("commands.txt").lines() {
        let bytes = hex::decode(line.split('\t').next().unwrap()).unwrap();
        let stamped = decode(&bytes.into()).unwrap();
        let (name, description) = stamped.command.summary();
        assert_eq!(format!("{}\t{name}\t{description}", hex::encode(encode(&stamped))), line);
    }
}
