//! The macro that turns the `flag` columns of the table of options into [`JobOptions`].
//!
//! [`JobOptions`]: super::JobOptions

use serde_json::Value;

use super::inputs::Input;
use crate::jobs::options::{Options, Row, Setup};

/// An option that users can set, both as a flag and as a key in JSON.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    pub row: Row,
    /// The flag without its hyphens, which is also the key.
    pub long: &'static str,
}

/// The two parts of the table, under the names that it gives them.
#[derive(Default)]
pub(super) struct Parts {
    pub(super) options: Options,
    pub(super) setup: Setup,
}

/// Declares `JobOptions` with a field for each flag, followed by the fields in the first braces.
macro_rules! declare_job_options {
    ({ $($other_fields:tt)* } $(
        $part:ident.$name:ident {
            $(#[$attribute:meta])*
            $field:ident: $input:ty, long: $long:literal, order: $order:literal
            $(, in_ms: $ms:ident)?
        }
    )*) => {
        /// A job as a user writes it. `None` means unspecified.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Args, Deserialize, JsonSchema)]
        #[command(next_help_heading = "Job options")]
        #[serde(default, deny_unknown_fields, expecting = "an object in braces")]
        #[schemars(rename = "NewJob", extend("minProperties" = 1))]
        #[schemars(description = "A job: either a command or a payload, and its options.")]
        pub struct JobOptions {
            $(
                #[arg(long = $long, display_order = $order, form = <$input>::FORM)]
                #[serde(rename = $long, deserialize_with = "Input::read")]
                $(#[$attribute])*
                pub $field: Option<$input>,
                $(
                    #[arg(skip)]
                    #[serde(deserialize_with = "deserialize_milliseconds")]
                    #[schemars(skip)]
                    pub $ms: Option<u64>,
                )?
            )*
            $($other_fields)*
        }

        pub const FLAGS: &[Flag] = &[$(Flag { row: row::$name, long: $long }),*];

        impl JobOptions {
            /// Moves the durations that were given in milliseconds to their options.
            pub(super) fn merge_millisecond_fields(&mut self) -> Result<(), String> {
                $($(if let Some(ms) = self.$ms {
                    set_duration(($long, &mut self.$field), (stringify!($ms), ms))?;
                })?)*
                Ok(())
            }

            fn merge_flags(&mut self, defaults: &Self) {
                $(if let Some(default) = &defaults.$field {
                    merge(&mut self.$field, default);
                })*
            }

            fn store_flags(&self, parts: &mut Parts) -> Result<(), String> {
                $(if let Some(input) = &self.$field {
                    let stored = input.stored().map_err(|why| format!("{}: {why}", $long))?;
                    parts.$part.$name = stored.into();
                })*
                Ok(())
            }

            /// Returns each flag's place in the help, its name, and its uses.
            fn flag_uses(&self) -> Vec<(u8, &'static str, Vec<Option<String>>)> {
                vec![$(($order, $long, self.$field.as_ref().map(Input::uses).unwrap_or_default())),*]
            }
        }
    };
}
pub(super) use declare_job_options;

pub(super) fn merge<T: Input>(own: &mut Option<T>, default: &T) {
    match own {
        Some(own) => own.merge(default),
        None => *own = Some(default.clone()),
    }
}

/// Sets a duration option from its key in milliseconds, with the same limits.
pub(super) fn set_duration<T: Input>(
    (long, option): (&str, &mut Option<T>),
    (key, ms): (&str, u64),
) -> Result<(), String> {
    if option.is_some() {
        return Err(format!("specify `{long}` or `{key}`, not both"));
    }
    *option = T::read(Value::from(format!("{ms}ms"))).map_err(|why| format!("{key}: {why}"))?;
    Ok(())
}
