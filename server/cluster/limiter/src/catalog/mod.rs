//! The commands of operators: definitions, templates, pauses, tokens and backups.

mod backup;
mod definitions;
mod prefetch;
mod restore;
mod table;
mod teams;
mod templates;
#[cfg(test)]
mod tests;
mod tokens;

pub use self::{prefetch::READ_AHEAD, teams::Holder};
pub(crate) use self::{
    restore::staging::Restore,
    table::{ResourcePosition, Resources},
    templates::{
        Templates,
        instance::{Instance, OperatorAction, TemplateEvent},
    },
};
