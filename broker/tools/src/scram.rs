//! `--add-scram`: users that a new cluster begins with. What is kept of a password lets a client prove that it knows it, and no more.

use controller::bootstrap::ScramUser;
use controller::image::security::ScramCredential;
use kelda_sasl::{Mechanism, salted_password};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

/// As Kafka allows.
const ITERATIONS: std::ops::RangeInclusive<u32> = 4096..=16384;

/// Reads `SCRAM-SHA-256=[name=alice,password=secret]`, as `kafka-storage format` takes it.
pub(super) fn user(text: &str) -> Result<ScramUser, String> {
    let (mechanism, settings) =
        text.split_once('=').ok_or("expected SCRAM-SHA-256=[name=...,password=...]")?;
    let (number, hash) = match mechanism {
        "SCRAM-SHA-256" => (1, Mechanism::ScramSha256),
        "SCRAM-SHA-512" => (2, Mechanism::ScramSha512),
        other => return Err(format!("The add-scram mechanism {other} is not supported.")),
    };
    let settings =
        settings.strip_prefix('[').ok_or("Expected configuration string to start with [")?;
    let settings =
        settings.strip_suffix(']').ok_or("Expected configuration string to end with ]")?;
    let (mut name, mut password, mut salted, mut salt, mut iterations) =
        (None, None, None, None, *ITERATIONS.start());
    for (key, value) in pairs(settings)? {
        match &*key {
            "name" => name = Some(value),
            "password" => password = Some(value),
            "saltedpassword" => salted = Some(decode(&key, &value)?),
            "salt" => salt = Some(decode(&key, &value)?),
            "iterations" => {
                let within = value.parse().ok().filter(|count| ITERATIONS.contains(count));
                iterations = within.ok_or_else(|| {
                    let (least, most) = (ITERATIONS.start(), ITERATIONS.end());
                    format!("The 'iterations' value must be a number from {least} to {most}")
                })?;
            }
            other => return Err(format!("Unknown SCRAM configurations: {other}")),
        }
    }
    let name = name.ok_or("You must supply 'name' to add-scram")?;
    let salt = match (&salted, salt) {
        (_, Some(salt)) => salt,
        (None, None) => uuid::Uuid::new_v4().into_bytes().to_vec(),
        (Some(_), None) => {
            return Err("You must supply 'salt' with 'saltedpassword' to add-scram".to_owned());
        }
    };
    let salted = match (password, salted) {
        (Some(password), None) => salted_password(hash, &password, &salt, iterations),
        (None, Some(salted)) => Some(salted),
        (Some(_), Some(_)) | (None, None) => {
            return Err(
                "You must supply one of 'password' or 'saltedpassword' to add-scram".to_owned()
            );
        }
    };
    let kelda_sasl::ScramCredential { stored_key, server_key, .. } = salted
        .and_then(|it| {
            kelda_sasl::ScramCredential::from_salted_password(hash, &it, &salt, iterations)
        })
        .expect("the mechanism is SCRAM, and the iterations are positive");
    let credential = ScramCredential {
        salt: salt.into(),
        stored_key: stored_key.into(),
        server_key: server_key.into(),
        iterations: i32::try_from(iterations).unwrap_or(i32::MAX),
    };
    Ok(ScramUser { name, mechanism: number, credential })
}

fn decode(key: &str, value: &str) -> Result<Vec<u8>, String> {
    BASE64_STANDARD.decode(value).map_err(|error| format!("'{key}' is not base64: {error}"))
}

/// `KEY=VALUE` with commas between; a value in quotes may have commas.
fn pairs(text: &str) -> Result<Vec<(String, String)>, String> {
    let (mut pairs, mut rest) = (Vec::new(), text);
    while !rest.is_empty() {
        let (key, value) =
            rest.split_once('=').ok_or_else(|| format!("expected KEY=VALUE, found {rest}"))?;
        let (value, after) = match value.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').ok_or("unterminated quote")?,
            None => value.split_at(value.find(',').unwrap_or(value.len())),
        };
        pairs.push((key.trim().to_owned(), value.to_owned()));
        rest = after.strip_prefix(',').unwrap_or(after);
        if rest.len() == after.len() && !rest.is_empty() {
            return Err(format!("expected a comma, found {rest}"));
        }
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `kafka-storage` of Kafka 4.4.0 has stored them.
    #[test]
    fn keys_are_kafkas() {
        let of = |text: &str| {
            let user = user(text).expect("it is understood");
            let text = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
            let credential = &user.credential;
            (user.name, user.mechanism, text(&credential.stored_key), text(&credential.server_key))
        };
        let bob = of(
            r#"SCRAM-SHA-512=[name="bob",iterations=8192,salt="MWx2NHBkbnc0ZndqdnF4YnR1",password="x"]"#,
        );
        let stored = "Uj7dCiwrhXfplY9rF8U9BZc5J5BSuzmKeqroRP3KDS/UpIlNHSXLg47udp4XLfhs2zH6M+OkMX339zhz8jjQTA==";
        let server = "OWkiviA2Yh8HykxdSTu4T1Agih3eCRHMDeX2Ld/osyV8dhUQMBXxRprahqD07UBFoQ165UkEK2KNeSloPwZiOA==";
        assert_eq!(bob, ("bob".to_owned(), 2, stored.to_owned(), server.to_owned()));
        let alice = of(
            r#"SCRAM-SHA-256=[name=alice,saltedpassword="mT0yyUUxnlJaC99HXgRTSYlbuqa4FSGtJCJfTMvjYCE=",salt="MWx2NHBkbnc0ZndqdnF4YnR1",iterations=4096]"#,
        );
        let (stored, server) = (
            "XTIqoHHo3sscdYxycL07uh8utmHn9fXtjqyDF67CjSU=",
            "Za53R2yENISN7fHL7WUxriFkV7cfbrO3+CtEptMbTPE=",
        );
        assert_eq!(alice, ("alice".to_owned(), 1, stored.to_owned(), server.to_owned()));
    }

    #[test]
    fn what_is_wrong_is_said() {
        for (wrong, why) in [
            ("x", "expected SCRAM"),
            ("SCRAM-SHA-1=[name=a,password=x]", "SCRAM-SHA-1 is not supported"),
            ("SCRAM-SHA-256=name=a", "to start with ["),
            ("SCRAM-SHA-256=[password=x]", "'name'"),
            ("SCRAM-SHA-256=[name=a]", "one of 'password'"),
            ("SCRAM-SHA-256=[name=a,saltedpassword=YQ==]", "'salt'"),
            ("SCRAM-SHA-256=[name=a,password=x,iterations=9]", "from 4096 to 16384"),
            ("SCRAM-SHA-256=[name=a,password=x,foo=1]", "Unknown SCRAM configurations: foo"),
            ("SCRAM-SHA-256=[name=\"a]", "unterminated quote"),
        ] {
            let said = user(wrong).expect_err(wrong);
            assert!(said.contains(why), "{wrong}: {said}");
        }
    }
}
