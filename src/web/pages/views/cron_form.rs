//! The form that adds or edits a cron.

use maud::html;

use crate::jobs::access::Right;
use crate::jobs::cron::Missed;
use crate::jobs::options::Options;
use crate::net::http::messages::Response;
use crate::queue::index::crons::Cron;
use crate::types::CronName;
use crate::web::pages::actions::{CRON_VERSION, cron_version};
use crate::web::pages::layout::{Content, PageContext, Tab, render_page};
use crate::web::pages::views::cron::{find_cron, missed_run_policy_label};
use crate::web::pages::widgets::job_fields::{self, Template};
use crate::web::pages::widgets::links::{breadcrumb, cron_path};
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// `name` is the cron to edit, or `None` for a new cron.
pub(crate) async fn serve_page(call: Call, name: Option<CronName>) -> Result<Response, Refusal> {
    render_page(call, Tab::Crons, move |seen, frame| {
        frame.require_live_view_and_right(Right::Admin)?;
        Ok(page_content(frame, name.map(|name| find_cron(seen, &name)).transpose()?))
    })
    .await
}

fn page_content(frame: &PageContext, existing: Option<&Cron>) -> Content {
    let cron = existing.map(|cron| &*cron.new);
    let template = cron.map(|cron| Template {
        queue: &cron.queue,
        body: &cron.body,
        options: cron.options.as_deref().unwrap_or(Options::NONE),
    });
    let (title, action, back) = match cron {
        Some(cron) => (format!("Edit {}", cron.name), "edit-cron", cron_path(&cron.name)),
        None => ("New cron".into(), "add-cron", "crons".into()),
    };
    let missed = cron.map(|cron| cron.missed).unwrap_or_default();
    let body = html! {
        (breadcrumb(frame, "crons", "Crons", &title))
        div .title { h1 { (title) } }
        form .card .fields .narrow method="post" action={ (frame.root_path) "do" } {
            input type="hidden" name="do" value=(action);
            @if let Some(cron) = existing {
                input type="hidden" name=(CRON_VERSION) value=(cron_version(cron));
            }
            @if let Some(source) = existing.and_then(|cron| cron.source.as_ref()) {
                p .notice .wide {
                    "This cron was imported from " code { (source) } ". Applying that file again "
                    "overwrites your changes."
                }
            }
            label .wide {
                "Name"
                input name="cron" value=[cron.map(|cron| &cron.name)] readonly[cron.is_some()]
                    required placeholder="nightly-report";
            }
            label {
                "Schedule"
                input name="spec" value=[cron.map(|cron| &cron.spec)] required
                    placeholder="0 3 * * *, @every 90s";
            }
            label {
                "Time zone"
                input name="tz" value=(cron.map_or(frame.zone.name(), |cron| &cron.tz)) required;
            }
            label {
                "Missed runs"
                select name="missed" { @for policy in Missed::ALL {
                    option value=(policy.as_str()) selected[policy == missed] {
                        (missed_run_policy_label(policy))
                    }
                } }
            }
            (job_fields::render(frame, template.as_ref()))
            p .form-error .wide role="alert" {}
            div .wide .actions {
                button .primary { @if cron.is_some() { "Save" } @else { "Add cron" } }
                a .button href=(frame.page_url(&back)) { "Back" }
            }
        }
    };
    Content::without_refresh(title, body)
}
