//! A leader whose followers are short of disk space, or slow.

use raftq::wire::peer::condition::{Condition, DiskRoom};
use raftq::wire::reads::{Findings, Viewpoint};

use super::*;

/// The disk has no room for submits, but has some for output.
fn report_full_disk(world: &mut World, id: NodeId) {
    let room = DiskRoom { reserve_bytes: 1 << 20, output_bytes: u64::MAX, ..DiskRoom::default() };
    let condition = Condition { disk: Some(room), ..Condition::default() };
    world.replica.record_peer_condition(id, dir(id), condition);
    world.turns(1);
}

fn submit(world: &mut World, number: u16, bytes: usize) {
    let job = NewJob { body: Body::Payload(Bytes::from(vec![0; bytes])), ..job(number) };
    world.turn(vec![world.ask(number.into(), Request::SubmitJob(job))]);
    world.turns(2);
}

fn findings(world: &mut World) -> Vec<(String, Option<NodeId>)> {
    world.answers.clear();
    world.turn(vec![world.ask(0, Request::GetClusterStatus(Viewpoint::Leader, Findings::Include))]);
    let [Reply::ClusterStatus(_, Some(findings))] = &world.responses(0)[..] else {
        panic!("no response")
    };
    findings.iter().map(|it| (it.kind.clone(), it.node)).collect()
}

#[test]
fn submits_need_disk_space_on_a_majority_but_assignments_do_not() {
    let mut world = World::leader(3);
    report_full_disk(&mut world, NodeId(2));
    world.turn(vec![world.ask(1, Request::SubmitJob(job(1)))]);
    world.turns(2);
    assert!(matches!(world.responses(1)[..], [Reply::Submitted(_)]));
    assert_eq!(findings(&mut world), [("disk_full".into(), Some(NodeId(2)))]);

    report_full_disk(&mut world, NodeId(3));
    submit(&mut world, 2, 1);
    assert!(
        matches!(&world.responses(2)[..], [Reply::Refused(it)] if it.code == Code::ResourceExhausted)
    );
    world.register(1);
    assert_eq!(world.job(job(1).id).0, Status::Running, "the queue must be able to drain");
}

#[test]
fn saturated_leader_delays_then_rejects_a_submit_without_appending_an_entry() {
    let mut world = World::leader(3);
    world.disk_stalls = true;
    world.silent = vec![NodeId(2)];
    submit(&mut world, 1, 600_000);
    let last_index = world.replica.raft().last_index();
    submit(&mut world, 2, 600_000);
    world.turns(240);
    assert_eq!(world.responses(2), []);
    world.turns(10);
    assert!(
        matches!(&world.responses(2)[..], [Reply::Refused(it)] if it.code == Code::ResourceExhausted && !it.unknown)
    );
    assert_eq!(world.replica.raft().last_index(), last_index);
    assert!(findings(&mut world).contains(&("saturated".into(), None)));
}

/// Delivers a follower's digest, and returns the directories that the leader then tells to stop.
fn report_digest(world: &mut World, id: u64, digest: (Index, u128)) -> Vec<DirId> {
    let (term, outcome) =
        (world.replica.raft().term(), AppendOutcome::Accepted { match_index: Index(1) });
    let reply = Message::AppendReply { term, outcome, session: 0, round: 0, healing: None };
    let mut input = world.peer_message(NodeId(id), reply);
    if let Input::Peer { message, .. } = &mut input {
        message.digests.push(digest);
    }
    world.turn(vec![input]);
    world.turns(110);
    world.replica.take_outgoing_health_report().unwrap().contradicted
}

#[test]
fn follower_is_told_to_stop_only_if_a_majority_has_another_digest() {
    let mut world = World::leader(3);
    (1..=64).for_each(|number| submit(&mut world, number, 1));
    let (index, own) = world.replica.machine().digests()[0];
    assert_eq!(report_digest(&mut world, 2, (index, own.0 ^ 1)), [], "the leader may be wrong");
    assert_eq!(report_digest(&mut world, 3, (index, own.0)), []);
    assert_eq!(report_digest(&mut world, 2, (index, own.0 ^ 1)), [dir(NodeId(2))]);
    world.turn(vec![Input::PeerLost(NodeId(2))]);
    assert_eq!(report_digest(&mut world, 3, (index, own.0)), []);
}
