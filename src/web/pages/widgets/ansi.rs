//! Renders terminal output, keeping bold text and the basic foreground colours.

use maud::{Markup, html};

use crate::jobs::terminal::{Colours, readable};

/// The classes of the colours 30 to 37. Black and white use the page's text colour.
const COLOURS: [&str; 8] = ["", "red", "green", "yellow", "blue", "magenta", "cyan", ""];

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Style {
    colour: &'static str,
    is_bold: bool,
}

impl Style {
    /// Applies the parameters of an SGR sequence (ECMA-48 §8.3.117).
    fn apply_sgr(&mut self, parameters: &str) {
        let number = |code: &str| if code.is_empty() { Some(0) } else { code.parse().ok() };
        let mut codes = parameters.split(';').map(number);
        while let Some(code) = codes.next() {
            match code {
                Some(0_usize) => *self = Self::default(),
                Some(1) => self.is_bold = true,
                Some(22) => self.is_bold = false,
                Some(code @ (30..=37 | 39 | 90..=97)) => {
                    self.colour = COLOURS.get(code % 10).copied().unwrap_or_default();
                }
                // An indexed colour has one more parameter, and an RGB colour has three.
                Some(38 | 48) => {
                    let skipped = if codes.next() == Some(Some(5)) { 1 } else { 3 };
                    codes.nth(skipped - 1);
                }
                Some(_) | None => {}
            }
        }
    }
}

pub(crate) fn render(output: &[u8]) -> Markup {
    // Colour sequences are the only control sequences that remain in this text.
    let text = readable(output, Colours::Kept);
    let mut parts = text.split("\u{1b}[");
    let first = parts.next().unwrap_or_default();
    let mut style = Style::default();
    let runs = parts.filter_map(|part| {
        let (parameters, text) = part.split_once('m')?;
        style.apply_sgr(parameters);
        (!text.is_empty()).then_some((style, text))
    });
    html! {
        (first)
        @for (style, text) in runs {
            @if style == Style::default() { (text) } @else {
                span class={ (style.colour) @if style.is_bold { " bold" } } { (text) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colours_become_css_classes_and_text_is_escaped() {
        let shown = render(b"a\x1b[1;31m<b>\x1b[0m c\x1b[38;5;31md\x1b[2J").into_string();
        assert_eq!(shown, "a<span class=\"red bold\">&lt;b&gt;</span> cd");
    }
}
