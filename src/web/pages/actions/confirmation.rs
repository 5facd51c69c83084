//! The question that precedes a destructive action. The script shows it in a dialog.

use hyper::StatusCode;
use maud::{Markup, html};

use crate::net::http::messages::Response;
use crate::web::pages::layout::{self, Content, PageContext};

pub(super) struct Confirmation {
    /// The action and its object, such as `Delete 3 jobs`.
    pub(super) label: String,
    pub(super) explanation: Markup,
    pub(super) is_destructive: bool,
    /// The form that performs the action.
    pub(super) fields: Vec<(&'static str, String)>,
}

impl Confirmation {
    pub(super) fn to_response(&self, frame: &PageContext, back: &str) -> Response {
        let body = html! {
            form #confirmation method="post" action="do" {
                h1 #question { (self.label) "?" }
                (self.explanation)
                @for (name, value) in &self.fields {
                    input type="hidden" name=(name) value=(value);
                }
                input type="hidden" name="back" value=(back);
                div .actions {
                    a .button href=(back) data-close autofocus { "Back" }
                    button .primary .danger[self.is_destructive] { (self.label) }
                }
            }
        };
        layout::respond_with_layout(
            frame,
            &Content::without_refresh("Confirm", body),
            StatusCode::OK,
        )
    }
}
