//! Types of config values, and the rules that a value must keep.

use std::fmt;

/// Kafka's types of config values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConfigType {
    /// `true` or `false`, in any case.
    Boolean,
    /// Any text.
    String,
    /// 32 bits.
    Int,
    /// 16 bits.
    Short,
    /// 64 bits.
    Long,
    /// A decimal number.
    Double,
    /// Items between commas.
    List,
    /// The name of a Java class.
    Class,
    /// Text that is never shown.
    Password,
}

impl ConfigType {
    /// The type with this name in the tables.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "boolean" => Self::Boolean,
            "string" => Self::String,
            "int" => Self::Int,
            "short" => Self::Short,
            "long" => Self::Long,
            "double" => Self::Double,
            "list" => Self::List,
            "class" => Self::Class,
            "password" => Self::Password,
            _ => return None,
        })
    }

    /// The number in DescribeConfigs answers.
    #[must_use]
    pub fn wire(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::String => 2,
            Self::Int => 3,
            Self::Short => 4,
            Self::Long => 5,
            Self::Double => 6,
            Self::List => 7,
            Self::Class => 8,
            Self::Password => 9,
        }
    }

    fn expects(self) -> &'static str {
        match self {
            Self::Boolean => "true or false",
            Self::String | Self::Class | Self::Password => "a string",
            Self::Int => "a 32-bit integer",
            Self::Short => "a 16-bit integer",
            Self::Long => "a 64-bit integer",
            Self::Double => "a number",
            Self::List => "a comma-separated list",
        }
    }
}

/// What a value must be beyond its type.
#[derive(Clone, PartialEq, Debug)]
pub enum Valid {
    /// Anything of the type.
    Any,
    /// A number from `min` to `max`, or the one exception.
    Range {
        /// Smallest.
        min: f64,
        /// Largest.
        max: f64,
        /// One more value that is allowed.
        or: Option<f64>,
    },
    /// One of these texts; of a list, each item.
    OneOf(Vec<&'static str>),
    /// As [`Valid::OneOf`], in any case.
    OneOfIgnoringCase(Vec<&'static str>),
    /// At least one character.
    NonEmpty,
}

impl Valid {
    /// Reads the tables' notation, which is Kafka's own.
    #[must_use]
    pub fn parse(text: &'static str) -> Self {
        if let Some(rest) = text.strip_prefix("(case insensitive) ") {
            return match Self::parse(rest) {
                Self::OneOf(items) => Self::OneOfIgnoringCase(items),
                other => other,
            };
        }
        if text == "non-empty string" {
            return Self::NonEmpty;
        }
        let (range, or) = match text.split_once(" or ") {
            Some((range, or)) => (range, or.parse().ok()),
            None => (text, None),
        };
        let Some(inner) = range.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) else {
            return Self::Any;
        };
        if let Some((min, max)) = inner.split_once(",...") {
            let max = max.strip_prefix(',').map_or(Ok(f64::INFINITY), str::parse);
            return match (min.parse(), max) {
                (Ok(min), Ok(max)) => Self::Range { min, max, or },
                _ => Self::Any,
            };
        }
        // `[partitionId]:[brokerId],...` and `by_duration:P...` are patterns, not lists of words.
        if inner.contains([':', '[']) {
            return Self::Any;
        }
        Self::OneOf(inner.split(", ").collect())
    }

    fn check_number(&self, number: f64) -> Result<(), String> {
        Err(match *self {
            Self::Range { or, .. } if or == Some(number) => return Ok(()),
            Self::Range { min, max, or: Some(or) } if number < min || number > max => {
                format!("Value must be between {min} and {max} or equal to {or}")
            }
            Self::Range { min, .. } if number < min => format!("Value must be at least {min}"),
            Self::Range { max, .. } if number > max => format!("Value must be no more than {max}"),
            _ => return Ok(()),
        })
    }

    fn check_text(&self, text: &str) -> Result<(), Rejection> {
        let reason = match self {
            Self::OneOf(words) if !words.contains(&text) => {
                format!("String must be one of: {}", words.join(", "))
            }
            Self::OneOfIgnoringCase(words)
                if !words.iter().any(|it| it.eq_ignore_ascii_case(text)) =>
            {
                format!("String must be one of (case insensitive): {}", words.join(", "))
            }
            Self::NonEmpty if text.is_empty() => "String must be non-empty".to_owned(),
            _ => return Ok(()),
        };
        Err((text.to_owned(), reason))
    }
}

impl fmt::Display for Valid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => Ok(()),
            Self::Range { min, max, or } => {
                write!(f, " of at least {min}")?;
                if max.is_finite() {
                    write!(f, " and at most {max}")?;
                }
                or.map_or(Ok(()), |or| write!(f, ", or {or}"))
            }
            Self::OneOf(items) => write!(f, ": {}", items.join(", ")),
            Self::OneOfIgnoringCase(items) => write!(f, ": {} (any case)", items.join(", ")),
            Self::NonEmpty => f.write_str(", not empty"),
        }
    }
}

/// Items of a list value; blanks around them and empty items are dropped.
pub fn items(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// A boolean as Kafka reads it.
#[must_use]
pub fn boolean(value: &str) -> Option<bool> {
    let value = value.trim();
    if value.eq_ignore_ascii_case("true") {
        Some(true)
    } else if value.eq_ignore_ascii_case("false") {
        Some(false)
    } else {
        None
    }
}

/// Checks a value; the error says what would be valid.
///
/// # Errors
/// The value has another type, or breaks the rule.
pub fn check(kind: ConfigType, valid: &Valid, value: &str) -> Result<(), String> {
    if parse(kind, valid, value).is_ok() {
        return Ok(());
    }
    let expected = match (valid, kind) {
        (Valid::OneOf(_) | Valid::OneOfIgnoringCase(_), ConfigType::List) => "any of",
        (Valid::OneOf(_) | Valid::OneOfIgnoringCase(_), _) => "one of",
        _ => kind.expects(),
    };
    Err(format!("{expected}{valid}"))
}

/// Why Kafka refuses a value, in its words; `None` is a good one.
#[must_use]
pub fn kafka_refusal(kind: ConfigType, valid: &Valid, value: &str) -> Option<String> {
    parse(kind, valid, value).err().map(|(_, reason)| reason)
}

/// A value of the right type.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Value {
    /// Boolean.
    Boolean,
    /// Int or long.
    Number(i64),
    /// Double.
    Double(f64),
    /// String.
    Text(String),
    /// List.
    List(Vec<String>),
}

/// The rejected value as Kafka prints it, and Kafka's reason.
type Rejection = (String, String);

/// Parses and validates the value of any broker, topic, group or client metrics config.
pub(super) fn parse(kind: ConfigType, valid: &Valid, text: &str) -> Result<Value, Rejection> {
    let trimmed = text.trim();
    let not_a = |name: &str| (text.to_owned(), format!("Not a number of type {name}"));
    let integer = |number: Option<i64>, name| {
        let number = number.ok_or_else(|| not_a(name))?;
        valid.check_number(number as f64).map_err(|reason| (number.to_string(), reason))?;
        Ok(Value::Number(number))
    };
    match kind {
        ConfigType::Boolean if boolean(text).is_some() => Ok(Value::Boolean),
        ConfigType::Boolean => {
            Err((text.to_owned(), "Expected value to be either true or false".to_owned()))
        }
        ConfigType::Short => integer(trimmed.parse::<i16>().ok().map(i64::from), "SHORT"),
        ConfigType::Int => integer(trimmed.parse::<i32>().ok().map(i64::from), "INT"),
        ConfigType::Long => integer(trimmed.parse().ok(), "LONG"),
        ConfigType::Double => {
            let number = double(text).ok_or_else(|| not_a("DOUBLE"))?;
            valid.check_number(number).map_err(|reason| (java_text(number), reason))?;
            Ok(Value::Double(number))
        }
        ConfigType::List if trimmed.is_empty() => Ok(Value::List(Vec::new())),
        ConfigType::List => {
            items(text).try_for_each(|item| valid.check_text(item))?;
            Ok(Value::List(text.split(',').map(|item| item.trim().to_owned()).collect()))
        }
        ConfigType::String | ConfigType::Class => {
            valid.check_text(trimmed).map(|()| Value::Text(trimmed.to_owned()))
        }
        ConfigType::Password => Ok(Value::Text(trimmed.to_owned())),
    }
}

/// Java's spelling of doubles: an optional `d` or `f` behind, `NaN` and `Infinity` by name.
#[must_use]
pub fn double(text: &str) -> Option<f64> {
    let text = text.trim();
    match text.trim_start_matches(['+', '-']) {
        "NaN" => return Some(f64::NAN),
        "Infinity" => {
            return Some(if text.starts_with('-') { f64::NEG_INFINITY } else { f64::INFINITY });
        }
        _ => {}
    }
    let digits = text.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(text);
    // Rust also reads words such as `inf`, which Java refuses.
    if !digits.ends_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    digits.parse().ok()
}

/// A double as Java prints it, as far as configs need it.
fn java_text(value: f64) -> String {
    if value.fract() == 0.0 && value.abs() < 1e7 {
        format!("{value:.1}")
    } else {
        value.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafkas_notation_of_rules_is_understood() {
        let range = Valid::parse("[1,...,9] or -1");
        assert!(check(ConfigType::Int, &range, "9").is_ok());
        assert!(check(ConfigType::Int, &range, "-1").is_ok());
        assert!(check(ConfigType::Int, &range, "0").is_err());
        let codecs = Valid::parse("[uncompressed, zstd, lz4, snappy, gzip, producer]");
        assert!(check(ConfigType::String, &codecs, "zstd").is_ok());
        assert_eq!(
            check(ConfigType::String, &codecs, "ZSTD"),
            Err("one of: uncompressed, zstd, lz4, snappy, gzip, producer".to_owned()),
        );
        let any_case = Valid::parse("(case insensitive) [ES256, RS256]");
        assert!(check(ConfigType::String, &any_case, "es256").is_ok());
        assert_eq!(Valid::parse("[latest, earliest, by_duration:PnDTnHnMn.nS]"), Valid::Any);
        assert_eq!(Valid::parse("non-null string"), Valid::Any);
    }

    #[test]
    fn numbers_keep_to_their_width() {
        assert!(check(ConfigType::Short, &Valid::Any, "32768").is_err());
        assert!(check(ConfigType::Int, &Valid::Any, "2147483648").is_err());
        assert!(check(ConfigType::Long, &Valid::Any, "9223372036854775807").is_ok());
        assert!(check(ConfigType::Int, &Valid::Any, " 7 ").is_ok());
        assert!(check(ConfigType::Int, &Valid::Any, "").is_err());
        assert!(check(ConfigType::Boolean, &Valid::Any, "TRUE").is_ok());
        assert!(check(ConfigType::Boolean, &Valid::Any, "yes").is_err());
    }
}
