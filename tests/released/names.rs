//! Every name that the Rust documentation of 0.8.0 shows can still be imported.

#![expect(unused_imports, reason = "compiling the imports is the test")]

mod root {
    use raftq::{
        Abandoned, AfterFailed, AttemptView, Body, Builder, CallError, CallOptions, Checkpoint,
        CheckpointKind, Client, Code, Consistency, Context, Cron, CronAdded, CronName, CronOrigin,
        CronOutcome, CronView, Cursor, Error, Explanation, Failure, Fence, Filter, GroupName,
        Index, Input, InputReader, Job, JobId, JobView, Lease, LeaseView, Members, Metadata,
        Millis, Missed, Options, Page, Progress, ProgressReport, QueueName, Reason, Refusal,
        ResultError, SignalReceipt, Status, StatusCounts, StopReason, StopReport, Story, Submitted,
        SubmittedFanIn, Tag, Task, TestAttempt, UniqueKey, UniqueUntil, Worker, WorkerId, Workflow,
        WorkflowFailure, WorkflowStage, new_id,
    };
}

mod admin {
    use raftq::admin::{
        ClusterStatus, CronChange, GroupException, GroupRuleChange, GroupRules, GroupView, Intake,
        KeyChange, Leases, Level, Limits, LimitsChange, LogLine, MemberChange, MembersChanged,
        NodeId, NodeStatus, Placing, QueueChange, QueueChanged, QueueGroups, QueueView, Rate,
        Retain, Role, Term, TokenView, WorkerView,
    };
}

mod blocking {
    use raftq::blocking::{Builder, Client, OutputReader, Watcher, run_worker, run_worker_or};
}

mod resources {
    use raftq::resources::{
        AttemptUsage, DeviceHolder, JobUsage, Needs, Resource, Resources, Usage, WorkerResources,
    };
}

mod watch {
    use raftq::watch::{Change, Event, From, Heard, OutputReader, Position, Watcher, What};
}
