//! A damaged majority gives up healing after a minute, and deletes nothing.
//!
//! Tests start in alphabetical order. This is the longest one, so its module sorts first.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::cluster::healing::{Damage, contents, files, fill, kill_with_snapshot, others, small};
use crate::support::harness::Cluster;

#[test]
fn damaged_majority_stays_unavailable_and_keeps_quarantined_files() {
    let mut cluster = small("majority damage", 3);
    let mut rng = fastrand::Rng::with_seed(3);
    fill(&cluster, 1500);
    cluster.wait_connected();
    let whole = cluster.leader();
    let damaged = others(&cluster, whole);
    cluster.ids().into_iter().for_each(|id| kill_with_snapshot(&mut cluster, id));
    let mut before = BTreeMap::new();
    for id in &damaged {
        Damage::FlipLog.inflict(&cluster.data(*id), &mut rng);
        before.insert(*id, contents(&cluster.data(*id)));
    }
    let begun = Instant::now();
    cluster.spawn(whole);
    damaged.iter().for_each(|id| cluster.spawn_with(*id, &["--heal"]));
    // A healing node waits a minute for its peers.
    let ended = |cluster: &Cluster, id: usize| cluster.log(id).contains("cannot heal");
    while !damaged.iter().all(|id| ended(&cluster, *id)) {
        assert!(begun.elapsed() < Duration::from_secs(100), "it waits for ever");
        assert!(cluster.status().is_none(), "one whole node and two that heal elect nobody");
        std::thread::park_timeout(Duration::from_secs(1));
    }
    assert!(begun.elapsed() > Duration::from_secs(50), "no patience");
    for id in &damaged {
        assert_eq!(cluster.wait_exit(*id), Some(1));
        let log = cluster.log(*id);
        for word in ["1 of the 2 other nodes are reachable", "2 are needed", "majority", "damaged-"]
        {
            assert!(log.contains(word), "{word}: {log}");
        }
        let asides = files(&cluster.data(*id), "damaged-");
        assert_eq!(contents(&asides[0]), before[id]);
        // Restarted without `--heal`, the node resumes healing and still cannot vote.
        cluster.spawn(*id);
    }
    let until_then = Instant::now() + Duration::from_secs(3);
    while Instant::now() < until_then {
        assert!(cluster.status().is_none());
    }
}
