//! Parses lists in one header value: `total=100; remaining=99; resets=41`, or
//! `api-usage=25/5000, per-app-api-usage=17/250(appName=x)`.

/// The values of the items with this key, which matches in any letter case. Quotes around a value are
/// removed, and so is a comment in parentheses after the value. Such a comment may contain separators.
pub fn values<'a>(list: &'a str, key: &str) -> impl Iterator<Item = &'a str> {
    split(list).filter_map(move |item| {
        let (name, value) = item.split_once('=')?;
        let value = value.split('(').next().unwrap_or(value).trim();
        name.trim().eq_ignore_ascii_case(key).then(|| value.trim_matches('"'))
    })
}

/// Splits the list at commas and semicolons that are outside parentheses.
fn split(list: &str) -> impl Iterator<Item = &str> {
    let mut open_parentheses = 0_usize;
    list.split(move |character| {
        match character {
            '(' => open_parentheses += 1,
            ')' => open_parentheses = open_parentheses.saturating_sub(1),
            _ => {}
        }
        open_parentheses == 0 && matches!(character, ',' | ';')
    })
}
