//! Templates, which insert a value from the call into a text, as in `tier-2/{method}`.

use std::{borrow::Cow, fmt, str::FromStr};

use super::path::{Captures, is_name};

/// A text with at most one [`Variable`].
#[derive(Clone, Debug)]
pub struct Template {
    prefix: String,
    variable: Option<Variable>,
    suffix: String,
}

/// A value of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Variable {
    /// `{name}`: the segment that the path captures.
    Path(String),
    /// `{query.name}`: a query parameter.
    Query(String),
    /// `{body.name}`: a top-level field of a JSON or form body. Records, quantities and merge keys also
    /// accept a path in JSON, such as `{body.inputs.id}`.
    Body(String),
}

impl Template {
    /// The template's variable, if it has one.
    pub fn variable(&self) -> Option<&Variable> {
        self.variable.as_ref()
    }

    /// The text, with `value` in the place of the variable. A template without a variable ignores `value`.
    pub(super) fn fill(&self, value: &str) -> String {
        let value = if self.variable.is_some() { value } else { "" };
        [&self.prefix, value, &self.suffix].concat()
    }

    /// The text without its variable, which is the whole text if it has none.
    pub(super) fn literal_text(&self) -> String {
        self.fill("")
    }
}

impl Variable {
    /// The variable's value, if it is in the path or the query.
    pub(super) fn find<'a>(&self, captures: &Captures<'a>, query: &'a str) -> Option<Cow<'a, str>> {
        match self {
            Variable::Path(name) => {
                captures.iter().find(|(known, _)| known == name).map(|(_, segment)| Cow::Borrowed(*segment))
            }
            Variable::Query(name) => form_field(query.as_bytes(), name),
            Variable::Body(_) => None,
        }
    }
}

/// The value of a form field. If the field is repeated, the last value applies, as in most web frameworks.
pub(super) fn form_field<'a>(form: &'a [u8], name: &str) -> Option<Cow<'a, str>> {
    form_urlencoded::parse(form).filter(|(key, _)| key == name).map(|(_, value)| value).last()
}

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Template, String> {
        // Everything from the first brace to the last must be one variable, so a stray brace or a second
        // variable is an error.
        let (Some(start), Some(end)) = (text.find(['{', '}']), text.rfind(['{', '}'])) else {
            return Ok(Template { prefix: text.to_owned(), variable: None, suffix: String::new() });
        };
        let variable = Some(text[start..=end].parse()?);
        Ok(Template { prefix: text[..start].to_owned(), variable, suffix: text[end + 1..].to_owned() })
    }
}

impl FromStr for Variable {
    type Err = String;

    fn from_str(text: &str) -> Result<Variable, String> {
        let name = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}'));
        // Missing or extra braces leave an empty name, which the last arm rejects.
        let name = name.filter(|name| !name.contains(['{', '}'])).unwrap_or_default();
        match name.split_once('.') {
            None if is_name(name) => Ok(Variable::Path(name.to_owned())),
            Some(("query", name)) if !name.is_empty() => Ok(Variable::Query(name.to_owned())),
            Some(("body", name)) if !name.is_empty() => Ok(Variable::Body(name.to_owned())),
            _ => Err(format!("`{text}` must be one of {{NAME}}, {{query.NAME}} and {{body.NAME}}")),
        }
    }
}

impl fmt::Display for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.variable {
            Some(variable) => f.write_str(&self.fill(&variable.to_string())),
            None => f.write_str(&self.literal_text()),
        }
    }
}

impl fmt::Display for Variable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Variable::Path(name) => write!(f, "{{{name}}}"),
            Variable::Query(name) => write!(f, "{{query.{name}}}"),
            Variable::Body(name) => write!(f, "{{body.{name}}}"),
        }
    }
}
