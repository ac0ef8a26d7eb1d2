//! Reads the kinds of value that resources, presets and routes share: required keys, durations, and a string
//! or a list of strings.

use std::{fmt, str::FromStr, time};

use prost_types::Duration;

use super::{Reader, Section};
use crate::duration;

impl<'i> Reader<'i> {
    /// Records a fault for each of `keys` that the section lacks.
    pub fn require(&mut self, section: &Section<'_, 'i>, keys: &[&str]) {
        for key in keys {
            if !section.has(key) {
                self.reject(section, key, "is required");
            }
        }
    }

    /// Reads a required string. If it is missing or invalid, records a fault and returns an empty string.
    pub fn required_text(&mut self, section: &mut Section<'_, 'i>, key: &str) -> String {
        self.require(section, &[key]);
        self.text(section, key).unwrap_or_default()
    }

    /// Reads a required number. If it is missing or invalid, records a fault and returns 0.
    pub fn required_integer(&mut self, section: &mut Section<'_, 'i>, key: &str) -> u64 {
        self.require(section, &[key]);
        self.integer(section, key).unwrap_or_default()
    }

    /// Reads a duration such as `10s`.
    pub fn duration(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Option<time::Duration> {
        self.wire_duration(section, key)?.try_into().ok()
    }

    /// Reads a duration such as `10s`, for a protobuf message.
    pub fn wire_duration(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Option<Duration> {
        self.text(section, key).map(|DurationText(duration)| duration)
    }

    /// Reads a string, or a list of at least one string. The key may be absent.
    pub fn one_or_more<T>(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Vec<T>
    where
        T: FromStr<Err: fmt::Display>,
    {
        let texts = self.text_or_texts(section, key);
        if texts.is_empty() && section.has_list(key) {
            self.reject(section, key, "must list at least one string");
        }
        self.parse_all(section, key, &texts)
    }

    /// Reads a string, or a list of strings that may be empty. If a string does not parse, the fault names
    /// the key, whereas [`Reader::each_text`] names the item.
    pub fn zero_or_more<T>(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Vec<T>
    where
        T: FromStr<Err: fmt::Display>,
    {
        let texts = self.text_or_texts(section, key);
        self.parse_all(section, key, &texts)
    }

    fn text_or_texts(&mut self, section: &mut Section<'_, 'i>, key: &str) -> Vec<String> {
        if section.has_list(key) {
            self.texts(section, key).unwrap_or_default()
        } else {
            self.text::<String>(section, key).into_iter().collect()
        }
    }

    fn parse_all<T>(&mut self, section: &Section<'_, 'i>, key: &str, texts: &[String]) -> Vec<T>
    where
        T: FromStr<Err: fmt::Display>,
    {
        let mut values = Vec::new();
        for text in texts {
            match text.parse::<T>() {
                Ok(value) => values.push(value),
                Err(problem) => self.reject(section, key, problem),
            }
        }
        values
    }
}

/// A duration as people write it.
struct DurationText(Duration);

impl FromStr for DurationText {
    type Err = String;

    fn from_str(text: &str) -> Result<DurationText, String> {
        let duration = duration::parse(text)?;
        Duration::try_from(duration).map(DurationText).map_err(|_| format!("`{text}` is too long"))
    }
}
