//! The macro that turns the table of options into types, and what those types offer.

use serde::ser::SerializeMap;

use super::values::Shown;
use crate::types::Level;

/// A fact about an option, which its row lists under `properties`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    /// A payload job cannot set the option.
    CommandsOnly,
    /// The cluster applies this part of a setup. A worker does not get the option, but what the
    /// cluster has granted: see `jobs/job/attempt.rs`.
    AppliedByCluster,
    /// The option affects neither when a job starts, nor on which worker. The leader can then
    /// assign the job in the entry that follows its submit.
    Neutral,
    /// Two jobs that differ only in this option are the same job.
    NotIdentity,
    /// A copy of the job does not inherit the option.
    NotCopied,
    /// The option is not shown with the job's other options.
    NotShown,
    /// The Python and Node.js packages need not offer the option, although it has a flag.
    NotInPackages,
}

/// The columns of an option that do not depend on its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// The key in frames, in the log and in responses.
    pub name: &'static str,
    /// The lowest level at which a cluster accepts the option.
    pub level: Level,
    /// One bit for each [`Property`].
    pub(super) properties: u16,
}

impl Row {
    #[must_use]
    pub const fn has(self, property: Property) -> bool {
        self.properties & (1 << property as u8) != 0
    }
}

/// A struct with a field for each row of its part of the table. An option is *set* if it differs
/// from its default. Rows are constants, so the compiler removes those that `wanted` rejects.
pub(crate) trait Table {
    fn for_each_set(&self, wanted: impl Fn(Row) -> bool, visit: impl FnMut(Row));

    /// Restores the defaults of the wanted options.
    fn clear(&mut self, wanted: impl Fn(Row) -> bool);

    /// Writes the wanted options that are set, in the order of the table.
    fn write_set<M: SerializeMap>(
        &self,
        wanted: impl Fn(Row) -> bool,
        map: &mut M,
    ) -> Result<(), M::Error>;

    /// Returns each option's name, whether it is set and may be shown, and its value.
    fn values(&self) -> impl Iterator<Item = (&'static str, bool, Shown<'_>)>;

    /// Returns the error of the first option that fails its row's `check`.
    fn first_invalid_value(&self) -> Option<String>;

    /// Returns the size of the values that vary in length.
    fn heap_bytes(&self) -> usize;

    /// Returns an upper bound on the size of all encoded keys and values.
    fn entry_bytes_max(&self) -> usize;

    fn count_set(&self, wanted: impl Fn(Row) -> bool) -> usize {
        let mut count = 0;
        self.for_each_set(wanted, |_| count += 1);
        count
    }

    #[cfg(feature = "server")]
    fn is_any_set(&self, wanted: impl Fn(Row) -> bool) -> bool {
        self.count_set(wanted) > 0
    }
}

/// Calls a row's `check`. Passing the closure here tells the compiler the type of its parameter.
pub(super) fn run_check<T>(value: &T, check: impl Fn(&T) -> Option<String>) -> Option<String> {
    check(value)
}

/// Declares a struct for each part of the table in `table.rs`, which describes the columns.
macro_rules! declare_options {
    ($(
        $(#[$doc:meta])*
        $part:ident: $Part:ident, strict: $Strict:ident for $remote:literal {$(
            $(#[$attribute:meta])*
            $name:ident: $type:ty = $none:expr,
            level: $level:ident, properties: [$($property:ident),*]
            $(, read_by: $read:literal)? $(, alias: $alias:literal)?
            $(, check: $check:expr)? $(, flag: $flag:tt)?;
        )*}
        and $(#[$last_attribute:meta])* $last:ident: Option<$last_type:ty>, strict: #[$strict:meta];
    )*) => {
        /// The row of each option, under its name.
        #[expect(non_upper_case_globals, reason = "a macro cannot change the case of a name")]
        pub(crate) mod row {
            use super::*;

            $($(pub(crate) const $name: Row = Row {
                name: stringify!($name),
                level: Level::$level,
                properties: 0 $(| 1 << Property::$property as u8)*,
            };)*)*
        }

        /// Passes the `flag` columns to a macro of `format`, which alone knows their types.
        #[cfg(feature = "server")]
        macro_rules! with_flags {
            ($consumer:ident! $rest:tt) => { $consumer! { $rest $($($($part.$name $flag)?)*)* } };
        }
        #[cfg(feature = "server")]
        pub(crate) use with_flags;

        $(
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
        #[cfg_attr(feature = "server", derive(schemars::JsonSchema))]
        #[serde(default)]
        pub struct $Part {
            $(
                $(#[$attribute])*
                $(#[serde(deserialize_with = $read)])? $(#[serde(alias = $alias)])?
                pub $name: $type,
            )*
            $(#[$last_attribute])*
            pub $last: Option<$last_type>,
        }

        /// Rejects an unknown option, because ignoring it would change what the job does. The
        /// struct itself ignores unknown options, which suits code that only displays them.
        #[derive(Deserialize)]
        #[serde(remote = $remote, default = "Default::default", deny_unknown_fields)]
        pub(super) struct $Strict {
            $($(#[serde(deserialize_with = $read)])? $(#[serde(alias = $alias)])? $name: $type,)*
            #[$strict]
            $last: Option<$last_type>,
        }

        impl $Part {
            /// The defaults.
            pub const NONE: &Self = &Self { $($name: $none,)* $last: None };

            #[doc(hidden)]
            pub const ROWS: &[Row] = &[$(row::$name),*];
        }

        impl Default for $Part {
            fn default() -> Self {
                Self { $($name: $none,)* $last: None }
            }
        }

        impl Table for $Part {
            fn for_each_set(&self, wanted: impl Fn(Row) -> bool, mut visit: impl FnMut(Row)) {
                $(if wanted(row::$name) && self.$name != Self::NONE.$name {
                    visit(row::$name);
                })*
            }

            fn clear(&mut self, wanted: impl Fn(Row) -> bool) {
                $(if wanted(row::$name) {
                    self.$name = $none;
                })*
            }

            fn write_set<M: SerializeMap>(
                &self,
                wanted: impl Fn(Row) -> bool,
                map: &mut M,
            ) -> Result<(), M::Error> {
                $(if wanted(row::$name) && self.$name != Self::NONE.$name {
                    map.serialize_entry(stringify!($name), &self.$name)?;
                })*
                Ok(())
            }

            fn values(&self) -> impl Iterator<Item = (&'static str, bool, Shown<'_>)> {
                [$((
                    stringify!($name),
                    !row::$name.has(Property::NotShown) && self.$name != Self::NONE.$name,
                    self.$name.display_value(),
                )),*].into_iter()
            }

            fn first_invalid_value(&self) -> Option<String> {
                $($(if let Some(error) = run_check(&self.$name, $check) {
                    return Some(error);
                })?)*
                None
            }

            fn heap_bytes(&self) -> usize {
                0 $(+ self.$name.heap_bytes())*
            }

            fn entry_bytes_max(&self) -> usize {
                // A key has one byte of header.
                const FIXED: usize = 0 $(+ 1 + stringify!($name).len() + <$type>::FIXED_BYTES)*;
                FIXED $(+ self.$name.encoded_bytes())*
            }
        }
        )*
    };
}
pub(super) use declare_options;
