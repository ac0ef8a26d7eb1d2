//! Classifies record ids by their format (*form*), so that the cache can tell whether two ids may mean the
//! same vendor record.
//!
//! The proxy assumes that a record has at most one id of each form. So `42` and `43` are different records,
//! but `42`, `42.json` and `ERP-7` may all be the same record. A name that is no id, such as an email address
//! or `update_many`, may mean any record.

/// The minimum length of a `Long` id. Codes of this length are assumed to be machine-generated.
const LONG_BYTES_MIN: usize = 14;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdForm {
    /// Digits without a leading zero.
    Number,
    /// A short code with a digit, such as `ERP-7`.
    Short,
    /// A long code with a digit, such as a UUID.
    Long,
    /// An id that is followed by `.json`.
    File,
}

impl IdForm {
    pub const ALL: [IdForm; 4] = [IdForm::Number, IdForm::Short, IdForm::Long, IdForm::File];

    /// Returns `None` if the name does not look like an id.
    pub fn of(name: &str) -> Option<IdForm> {
        let id = without_extension(name);
        let is_code = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_=".contains(&byte));
        let has_digit = id.bytes().any(|byte| byte.is_ascii_digit());
        let has_extension = id != name;
        let has_leading_zero = id.len() > 1 && id.starts_with('0');
        if !is_code || !has_digit {
            None
        } else if has_extension {
            Some(IdForm::File)
        } else if id.bytes().all(|byte| byte.is_ascii_digit()) && !has_leading_zero {
            Some(IdForm::Number)
        } else if id.len() < LONG_BYTES_MIN {
            Some(IdForm::Short)
        } else {
            Some(IdForm::Long)
        }
    }

    /// The cache key prefix that is invalidated by every write that uses an id of this form. No response is
    /// cached under it. The proxy only reads the prefix's version, to learn whether such a write has
    /// happened.
    pub fn prefix(self) -> &'static str {
        match self {
            IdForm::Number => "form/number/",
            IdForm::Short => "form/short/",
            IdForm::Long => "form/long/",
            IdForm::File => "form/file/",
        }
    }
}

pub fn without_extension(name: &str) -> &str {
    name.strip_suffix(".json").unwrap_or(name)
}
