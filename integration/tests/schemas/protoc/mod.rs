//! protoc gets the same descriptor from a generated file and from each text that Kelda prints for it.

mod generate;

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use kelda_serdes::{Format, Schema};

use self::generate::{Generator, META, RULES, notes};

const FILES: u64 = 200;
const ROOT: &str = "reading.proto";

fn protoc(directory: &Path, arguments: &[&str], input: Option<&str>) -> Result<String> {
    let mut command = Command::new("protoc");
    if let Some(input) = input {
        command.stdin(File::open(directory.join(input))?);
    }
    let output = command.current_dir(directory).arg("-I.").args(arguments).output();
    let output = output.context("cannot run protoc; `integration/setup.sh protoc` installs it")?;
    ensure!(output.status.success(), "protoc: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// A serialized descriptor of the file, as protoc writes it.
fn compile(directory: &Path, text: &str) -> Result<Vec<u8>> {
    fs::write(directory.join(ROOT), text)?;
    protoc(directory, &["-oset", ROOT], None).with_context(|| text.to_owned())?;
    let set = fs::read(directory.join("set"))?;
    // The set's only member follows a tag and a length.
    let length = set[1..].iter().position(|byte| *byte < 0x80).context("a length")?;
    Ok(set[length + 2..].to_vec())
}

/// protoc's text form of each descriptor, with the values of the custom options.
fn describe(directory: &Path, descriptors: &[Vec<u8>]) -> Result<Vec<String>> {
    let mut set = Vec::new();
    for descriptor in descriptors {
        let length = descriptor.len();
        let group = |shift: usize| (length >> shift & 0x7f) as u8;
        set.extend([10, group(0) | 0x80, group(7) | 0x80, group(14)]);
        set.extend(descriptor);
    }
    fs::write(directory.join("set"), set)?;
    let decode = "--decode=google.protobuf.FileDescriptorSet";
    let arguments = [decode, "notes.proto", "rules.proto", "confluent/meta.proto"];
    let text = protoc(directory, &arguments, Some("set"))?;
    let mut lines = text.lines();
    let files = std::iter::from_fn(|| lines.next().map(|_| in_one_order(&mut lines, 0)));
    Ok(files.collect())
}

/// Reads up to the end of a block. Sorts imports and the declarations whose order the layout
/// changes, but nothing in options.
fn in_one_order<'a>(lines: &mut impl Iterator<Item = &'a str>, depth: usize) -> String {
    const MOVED: [&str; 3] = ["dependency: ", "field {", "nested_type {"];
    // A file's name is not in its text, and protoc omits the default syntax.
    const UNSTATED: [&str; 2] = ["name: ", "syntax: \"proto2\""];
    let (mut kept, mut moved) = (Vec::new(), Vec::new());
    while let Some(line) = lines.next().filter(|line| line.trim() != "}") {
        // A descriptor holds a default as text, in any notation.
        let default = line.trim().strip_prefix("default_value: ");
        let mut member = match default.and_then(|it| it.trim_matches('"').parse::<f64>().ok()) {
            Some(number) => format!("default_value: {number:?}\n"),
            None => format!("{line}\n"),
        };
        if line.ends_with('{') {
            member += &in_one_order(lines, depth + 1);
        }
        // The oneof of a proto3 `optional` has the position of its field.
        if line.trim() == "oneof_decl {" && member.contains("name: \"_") {
            continue;
        } else if line.trim() == "proto3_optional: true" {
            kept.retain(|it: &String| !it.contains("oneof_index: "));
        }
        if MOVED.iter().any(|start| line.trim().starts_with(start)) {
            moved.push(member);
        } else if depth > 0 || !UNSTATED.iter().any(|start| line.trim().starts_with(start)) {
            kept.push(member);
        }
    }
    moved.sort();
    [kept, moved].concat().concat()
}

/// Without `has_references`, Kelda does not know the options of `notes.proto` and `rules.proto`.
fn compare(has_references: bool) -> Result<()> {
    let (folder, notes) = (tempfile::tempdir()?, notes());
    let directory = folder.path();
    let files = [("notes.proto", &*notes), ("rules.proto", RULES), ("confluent/meta.proto", META)];
    fs::create_dir(directory.join("confluent"))?;
    files.iter().try_for_each(|(name, text)| fs::write(directory.join(name), text))?;
    let imports = if has_references { &files[..2] } else { &[] };
    let parse = |text: &str| Schema::parse(Format::Protobuf, text, imports);
    let first: u64 = std::env::var("PROPTEST_RNG_SEED").map_or(Ok(1), |it| it.parse())?;
    let mut repairs = 0;
    for seed in (0..FILES).map(|index| first.wrapping_mul(FILES).wrapping_add(index)) {
        let text = Generator::new(seed, has_references).file();
        let schema = parse(&text).with_context(|| format!("seed {seed}: {text}"))?;
        schema.validate().with_context(|| format!("seed {seed}: {text}"))?;
        let original = compile(directory, &text)?;
        let mut texts =
            vec![("canonical", schema.canonical()), ("normalized", schema.normalized())];
        let mut forms = vec![("original", original.clone())];
        if has_references {
            texts
                .push(("from a descriptor", parse(&BASE64_STANDARD.encode(original))?.canonical()));
            let serialized = schema.serialized().context("a descriptor")?;
            forms.push(("serialized", BASE64_STANDARD.decode(serialized)?));
        } else if let Some(stored) = schema.former_text(false)
            && let Some(repaired) = Format::Protobuf.repaired(stored)
        {
            ensure!(parse(&repaired)?.identity() == schema.identity(), "seed {seed}: {repaired}");
            forms.push(("repaired", compile(directory, &repaired)?));
            repairs += 1;
        }
        for (form, printed) in texts {
            ensure!(parse(&printed)?.canonical() == printed, "seed {seed}, {form}: {printed}");
            ensure!(
                Format::Protobuf.repaired(&printed).is_none(),
                "seed {seed}, {form}: {printed}"
            );
            forms.push((
                form,
                compile(directory, &printed).context(format!("seed {seed}: {text}"))?,
            ));
        }
        let (names, descriptors): (Vec<_>, Vec<_>) = forms.into_iter().unzip();
        let described = describe(directory, &descriptors)?;
        ensure!(described.len() == names.len() && described[0].contains("Reading"));
        for (form, actual) in names.iter().zip(&described) {
            let difference = described[0].lines().zip(actual.lines()).find(|it| it.0 != it.1);
            ensure!(*actual == described[0], "seed {seed}, {form}: {difference:?} in\n{text}");
        }
    }
    ensure!(has_references || repairs > FILES / 2, "only {repairs} texts needed a repair");
    Ok(())
}

#[test]
fn declared_options_keep_their_values_in_every_form() -> Result<()> {
    compare(true)
}

#[test]
fn options_without_a_reference_keep_their_values() -> Result<()> {
    compare(false)
}
