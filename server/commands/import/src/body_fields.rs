//! Decides which columns become fields of a request's body, and under which names.

use crate::{Options, Result, Sheet};

/// The name of each column's field. The columns `in_method_or_url` become no field, unless the user renames
/// them.
pub fn field_names(
    sheet: &Sheet,
    options: &Options,
    in_method_or_url: impl Iterator<Item = usize>,
) -> Result<Vec<Option<String>>> {
    let mut fields = Vec::new();
    for (column, name) in sheet.columns.iter().enumerate() {
        fields.push(if name.is_empty() || sheet.is_result_column(column) {
            None
        } else {
            Some(name.clone())
        });
    }
    for column in in_method_or_url {
        fields[column] = None;
    }
    for (column, name) in &options.renamed {
        fields[sheet.require_column(column)?] = Some(name.clone());
    }
    for column in &options.skipped {
        fields[sheet.require_column(column)?] = None;
    }

    let mut names: Vec<_> = fields.iter().flatten().collect();
    names.sort_unstable();
    if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(format!("--rename: two columns become the field `{}`", pair[0]));
    }
    Ok(fields)
}

/// The column of the field with this name. With `--body`, any column of that name counts too.
pub fn find_field(name: &str, fields: &[Option<String>], sheet: &Sheet, options: &Options) -> Option<usize> {
    let column =
        fields.iter().position(|field| field.as_ref().is_some_and(|field| field.eq_ignore_ascii_case(name)));
    if column.is_none() && options.body.is_some() { sheet.find(name) } else { column }
}
