//! How each type of option is typed as a flag, read from JSON, and stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use clap::Arg;
use serde::{Deserialize, Deserializer};

use super::values::{At, ExitCodes, Pause, Priority, Span, Times};
use crate::format::fields::{
    deserialize_from_str, deserialize_lease, deserialize_metadata, deserialize_needs,
    deserialize_one_or_many, deserialize_variables, deserialize_whole_number,
    deserialize_whole_numbers,
};
use crate::format::job_references::Named;
use crate::format::metadata::{MetaEntry, OutputSize};
use crate::format::resources::NeedList;
use crate::format::variable::Variable;
use crate::jobs::dependencies::{AfterFailed, JobIds};
use crate::jobs::lease::Lease;
use crate::jobs::metadata::Metadata;
use crate::jobs::options::{Tags, UniqueUntil};
use crate::jobs::resources::Needs;
use crate::types::{GroupName, JobId, Millis, Tag, UniqueKey};

/// The type of a `flag` column in the table of options.
pub(super) trait Input: Clone {
    /// The option's type, without `Option`.
    type Stored;

    const FORM: Form;

    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Self>, D::Error>;

    /// Returns the value of each use of the flag, or `None` for a use without a value.
    fn uses(&self) -> Vec<Option<String>>;

    /// Combines a batch line's value with that of the command line. By default, the line wins.
    fn merge(&mut self, _default: &Self) {}

    fn stored(&self) -> Result<Self::Stored, String>;
}

/// What follows a flag, with its placeholder in the help.
#[derive(Clone, Copy)]
pub(super) enum Form {
    Switch,
    Text(&'static str),
    /// A negative number is a value, so that the error names the range.
    Number(&'static str),
    /// Any word with a leading hyphen is a value, such as `-5s`.
    Quantity(&'static str),
}

/// Lets an `#[arg]` attribute apply a [`Form`].
pub(super) trait WithForm {
    fn form(self, form: Form) -> Self;
}

impl WithForm for Arg {
    fn form(self, form: Form) -> Self {
        match form {
            Form::Switch => self.num_args(0).default_missing_value("true"),
            Form::Text(name) => self.value_name(name),
            Form::Number(name) => self.value_name(name).allow_negative_numbers(true),
            Form::Quantity(name) => self.value_name(name).allow_hyphen_values(true),
        }
    }
}

/// Implements [`Input`]. A row has the type and its stored type, and then an item for each of
/// `FORM`, `read`, `uses`, `stored` and optionally `merge`.
macro_rules! inputs {
    ($(
        $type:ty => $stored:ty: $form:expr, $read:path, $uses:path,
        |$it:ident| $store:expr $(, $merge:path)?;
    )*) => {$(
        impl Input for $type {
            type Stored = $stored;

            const FORM: Form = $form;

            fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Self>, D::Error> {
                $read(deserializer)
            }

            fn uses(&self) -> Vec<Option<String>> { $uses(self) }

            $(fn merge(&mut self, default: &Self) { $merge(self, default) })?

            fn stored(&self) -> Result<$stored, String> { let $it = self; Ok($store) }
        }
    )*};
}

inputs! {
    bool => bool: Form::Switch, Option::deserialize, if_true, |it| *it;
    u32 => u32: Form::Number("N"), deserialize_whole_number, once, |it| *it;
    Times => u32: Form::Number("N"), deserialize_whole_number, once, |it| it.0;
    Priority => u8: Form::Number("0..9"), deserialize_whole_number, once, |it| it.0;
    OutputSize => u32: Form::Quantity("SIZE"), deserialize_from_str, once, |it| it.0;
    Pause => u64: Form::Quantity("DUR"), deserialize_from_str, once, |it| it.0;
    Span => u64: Form::Quantity("DUR"), deserialize_from_str, once, |it| it.0;
    At => Millis: Form::Quantity("TIME"), deserialize_from_str, once, |it| it.0;
    Lease => Lease: Form::Quantity("DUR|auto"), deserialize_lease, once, |it| *it;
    String => String: Form::Text("TEXT"), Option::deserialize, once, |it| it.clone();
    Arc<String> => Arc<String>: Form::Text("TEXT"), Option::deserialize, once, |it| Arc::clone(it);
    GroupName => GroupName: Form::Text("NAME"), deserialize_from_str, once, |it| it.clone();
    UniqueKey => UniqueKey: Form::Text("KEY"), deserialize_from_str, once, |it| it.clone();
    UniqueUntil => UniqueUntil: Form::Text("started|finished"), deserialize_from_str, once,
        |it| *it;
    AfterFailed => AfterFailed: Form::Text("fail|cancel|run"), deserialize_from_str, once, |it| *it;
    Named => JobId: Form::Text("ID"), deserialize_from_str, once, |it| only_id(it)?;
    Vec<Named> => JobIds: Form::Text("ID,..."), deserialize_one_or_many, each, |it| all_ids(it)?;
    Vec<Tag> => Tags: Form::Text("TAG"), deserialize_one_or_many, each,
        |it| Tags::new(it.iter().cloned());
    Vec<ExitCodes> => BTreeSet<u8>: Form::Quantity("LIST"), deserialize_whole_numbers, each,
        |it| it.iter().flat_map(|codes| &codes.0).copied().collect();
    Vec<NeedList> => Needs: Form::Text("NAME=AMOUNT"), deserialize_needs, each,
        |it| NeedList::merge(it.iter()), prepend;
    Vec<MetaEntry> => Metadata: Form::Text("NAME=VALUE"), deserialize_metadata, each,
        |it| it.iter().map(|entry| (&*entry.name, &*entry.value)).collect(), prepend;
    Vec<Variable> => BTreeMap<String, String>: Form::Text("NAME[=VALUE]"), deserialize_variables,
        each, |it| it.iter().map(name_and_value).collect::<Result<_, _>>()?, prepend;
}

fn if_true(is_set: &bool) -> Vec<Option<String>> {
    Vec::from_iter(is_set.then_some(None))
}

fn once(value: &impl Display) -> Vec<Option<String>> {
    vec![Some(value.to_string())]
}

fn each(values: &[impl Display]) -> Vec<Option<String>> {
    values.iter().flat_map(once).collect()
}

/// Later entries replace earlier ones with the same name.
fn prepend<T: Clone>(own: &mut Vec<T>, default: &[T]) {
    own.splice(..0, default.iter().cloned());
}

fn only_id(batch: &Named) -> Result<JobId, String> {
    match batch.whole()? {
        [id] => Ok(*id),
        _ => Err("a job can be in only one batch".into()),
    }
}

fn all_ids(jobs: &[Named]) -> Result<JobIds, String> {
    let ids: Vec<_> = jobs.iter().map(Named::whole).collect::<Result<_, _>>()?;
    Ok(JobIds::ordered(ids.into_iter().flatten().copied()))
}

/// This function also runs on nodes, so it must not read the environment.
fn name_and_value(Variable { name, value }: &Variable) -> Result<(String, String), String> {
    let missing = || format!("{name} has no value: write {name}=VALUE");
    Ok((name.clone(), value.clone().ok_or_else(missing)?))
}
