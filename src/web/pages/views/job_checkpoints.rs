//! Lists the steps and cursors that a job has saved.

use maud::{Markup, html};

use crate::jobs::checkpoints::{Checkpoint, CheckpointKind};
use crate::jobs::reason::roughly;
use crate::types::JobId;
use crate::web::pages::layout::PageContext;
use crate::web::pages::widgets::body::payload_preview;

pub(super) fn render_section(frame: &PageContext, id: JobId, checkpoints: &[Checkpoint]) -> Markup {
    html! {
        @if !checkpoints.is_empty() { section #checkpoints {
            div .title {
                h2 { "Steps and cursors" }
                span .dim { (checkpoints.len()) " saved" }
                @if frame.shows_current_state() { div .actions {
                    a .button .small href={ (frame.root_path) "api/v1/jobs/" (id) "/checkpoints" }
                        download={ (id) ".json" } { "Download values" }
                } }
            }
            div .table .tall data-follow tabindex="0" { table .cards {
                thead { tr {
                    th { "Name and value" } th { "Kind" } th { "Saved" } th .end { "Duration" }
                    th .end { "Attempt" }
                } }
                tbody { @for saved in checkpoints { (checkpoint_row(frame, saved)) } }
            } }
        } }
    }
}

fn checkpoint_row(frame: &PageContext, saved: &Checkpoint) -> Markup {
    html! {
        tr data-key=(saved.name) {
            td .main {
                bdi .task { (saved.name) }
                @if !saved.value.is_empty() {
                    div .detail .mono { (payload_preview(&saved.value)) }
                }
            }
            td .nowrap {
                @if saved.kind == CheckpointKind::Step { "Step" } @else { "Cursor" }
            }
            td .nowrap { (frame.render_time_with_age(saved.saved_ms)) }
            td .end data-label="duration" { @if let Some(ms) = saved.duration_ms { (roughly(ms)) } }
            td .end data-label="attempt" { (saved.attempt) }
        }
    }
}
