//! The values of job options that have their own syntax or range.

use std::fmt::{self, Display};
use std::str::FromStr;

use crate::format::{times, values};
use crate::jobs::duration::format_ms;
use crate::jobs::options::{DURATION_MS_MAX, PRIORITY_MAX, RETRIES_MAX};
use crate::types::Millis;

/// A priority, 0 to [`PRIORITY_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Priority(pub u8);

impl FromStr for Priority {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = values::number(text).ok().and_then(|number| u8::try_from(number).ok());
        number.filter(|it| *it <= PRIORITY_MAX).map(Self).ok_or_else(|| {
            format!("a priority must be from 0 (lowest) to {PRIORITY_MAX} (highest), not `{text}`")
        })
    }
}

impl Display for Priority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A repeat count, up to [`RETRIES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Times(pub u32);

impl FromStr for Times {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = u32::try_from(values::number(text)?).unwrap_or(u32::MAX);
        if number > RETRIES_MAX {
            return Err(format!("at most {RETRIES_MAX}"));
        }
        Ok(Self(number))
    }
}

impl Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A duration in milliseconds, from zero to [`DURATION_MS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause(pub u64);

impl FromStr for Pause {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ms = values::whole_ms(values::duration(text)?);
        if ms > DURATION_MS_MAX {
            return Err(format!("`{text}` is too long: the maximum is ten years"));
        }
        Ok(Self(ms))
    }
}

impl Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_ms(self.0))
    }
}

/// A time limit, which is a nonzero [`Pause`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span(pub u64);

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse()? {
            Pause(0) => Err("must be greater than zero: omit it for no limit".into()),
            Pause(ms) => Ok(Self(ms)),
        }
    }
}

impl Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Pause(self.0).fmt(f)
    }
}

/// A comma-separated list of exit codes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExitCodes(pub Vec<u8>);

impl FromStr for ExitCodes {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let codes: Option<_> = text.split(',').map(|code| code.trim().parse().ok()).collect();
        codes.map(Self).ok_or("expected comma-separated exit codes from 0 to 255, such as 0,1")
    }
}

impl Display for ExitCodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(u8::to_string).collect::<Vec<_>>().join(","))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct At(pub Millis);

impl FromStr for At {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        times::here(text).map(Self)
    }
}

impl Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&times::written(self.0))
    }
}
