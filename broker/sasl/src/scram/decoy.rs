//! Salts for unknown users that look like those of real users.
//!
//! The client that creates a user chooses the salt: Kafka's tools send about 26 characters, and
//! librdkafka sends 64 random bytes.

use std::collections::BTreeMap;

use aws_lc_rs::hmac;

use super::base36;

/// Alphabets of text salts, each before those that contain it.
const ALPHABETS: [fn(&u8) -> bool; 7] = [
    |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
    |byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'),
    |byte| byte.is_ascii_digit() || byte.is_ascii_lowercase(),
    u8::is_ascii_alphanumeric,
    |byte| byte.is_ascii_alphanumeric() || b"+/".contains(byte),
    |byte| matches!(byte, b' '..=b'~'),
    |_| true,
];
const BASE_36: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Form {
    /// A number of 130 bits in base 36, whose length varies.
    Kafka,
    /// `alphabet` is an index of [`ALPHABETS`].
    Random { alphabet: usize, length: usize },
}

impl Form {
    fn of(salt: &[u8]) -> Self {
        let alphabet = ALPHABETS.iter().take_while(|has| !salt.iter().all(has)).count();
        match (alphabet, salt) {
            (BASE_36, _) if (22..=25).contains(&salt.len()) => Self::Kafka,
            (BASE_36, [b'1', ..]) if salt.len() == 26 => Self::Kafka,
            _ => Self::Random { alphabet, length: salt.len() },
        }
    }

    fn salt(self, seed: &[u8]) -> Vec<u8> {
        let Self::Random { alphabet, length } = self else { return base36(seed).into_bytes() };
        let blocks = (0..).flat_map(|index: u64| block(seed, &index.to_be_bytes()));
        blocks.filter(ALPHABETS[alphabet]).take(length).collect()
    }
}

/// Pseudorandom bytes that do not reveal `seed`.
fn block(seed: &[u8], label: &[u8]) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, seed), label).as_ref().to_vec()
}

/// How many users of a SCRAM mechanism have each form of salt and each iteration count. Collect it
/// from their salts and iteration counts.
#[derive(Default)]
pub struct SaltForms(BTreeMap<(Form, u32), u64>);

impl<'a> FromIterator<(&'a [u8], u32)> for SaltForms {
    fn from_iter<I: IntoIterator<Item = (&'a [u8], u32)>>(users: I) -> Self {
        let mut counts = BTreeMap::new();
        for (salt, iterations) in users {
            *counts.entry((Form::of(salt), iterations)).or_default() += 1;
        }
        Self(counts)
    }
}

impl SaltForms {
    /// A salt and an iteration count, each form as frequent as among the users. `seed` is secret,
    /// and stands for one name. `None` if there are no users.
    pub(super) fn imitate(&self, seed: &[u8]) -> Option<(Vec<u8>, u32)> {
        // A fraction of the users, and not a remainder, so that a new user moves few names.
        let fraction = u64::from_be_bytes(*block(seed, b"form").first_chunk()?);
        let users: u64 = self.0.values().sum();
        let rank = (u128::from(fraction) * u128::from(users)) >> 64;
        let mut passed = 0;
        let ((form, iterations), _) = self.0.iter().find(|(_, count)| {
            passed += u128::from(**count);
            rank < passed
        })?;
        Some((form.salt(seed), *iterations))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KAFKA: &[u8] = b"1omfro7zwmumr3umxudzyj6sc";
    const BINARY: &[u8] = &[0xf0; 64];

    fn decoys(users: &[(&[u8], u32)]) -> Vec<(Vec<u8>, u32)> {
        let forms = SaltForms::from_iter(users.iter().copied());
        let seeds = (0..1_000_u32).map(|name| block(b"secret", &name.to_be_bytes()));
        seeds.map(|seed| forms.imitate(&seed).unwrap()).collect()
    }

    #[test]
    fn a_decoy_has_the_length_and_the_alphabet_of_a_real_salt() {
        for salt in [KAFKA, BINARY, b"", b"0123456789abcdef0123456789abcdef", b"Salt and pepper"] {
            let decoys = decoys(&[(salt, 5_000)]);
            let alike = decoys.iter().filter(|(it, _)| Form::of(it) == Form::of(salt));
            assert!(alike.count() > 950, "{salt:?}");
            assert!(decoys.iter().all(|(_, iterations)| *iterations == 5_000));
        }
        assert!(SaltForms::default().imitate(b"seed").is_none());
    }

    #[test]
    fn forms_are_as_frequent_as_among_the_users_and_a_new_user_moves_few_names() {
        let mut users = [vec![(KAFKA, 4_096); 30], vec![(BINARY, 8_192); 10]].concat();
        let before = decoys(&users);
        assert!(before.iter().all(|(salt, count)| (salt.len() == 64) == (*count == 8_192)));
        let binary = before.iter().filter(|(salt, _)| salt.len() == 64).count();
        assert!((200..300).contains(&binary), "{binary}");
        users.push((KAFKA, 4_096));
        let moved = decoys(&users).iter().zip(&before).filter(|(new, old)| new != old).count();
        assert!(moved < 20, "{moved}");
    }
}
