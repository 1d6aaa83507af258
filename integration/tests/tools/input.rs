//! Commands read files and addresses as people save and type them.

use std::io::{Seek, Write};
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Result, ensure};
use integration::harness::{Broker, Kind, build_kelda, free_port_pair};
use integration::load::{commit, committed};
use integration::wire::requests::text;
use integration::wire::{Client, create_topic, unique};
use protocol_compat::codec::streams::{StreamsGroupHeartbeatRequest, Subtopology, Topology};

/// Runs a command line, split at spaces, and returns its standard output.
pub(crate) fn run(line: &str, input: &[u8]) -> Result<Vec<u8>> {
    let mut stdin = tempfile::tempfile()?;
    stdin.write_all(input)?;
    stdin.rewind()?;
    let words: Vec<_> = line.split(' ').collect();
    let output =
        Command::new(build_kelda()).arg0(words[0]).args(&words[1..]).stdin(stdin).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

/// The text with each line ending, in each encoding.
fn saved_forms(text: &str) -> Vec<Vec<u8>> {
    let endings = [text.to_owned(), text.replace('\n', "\r\n"), text.trim_end_matches('\n').into()];
    let forms = endings.map(|text| {
        let marked = format!("\u{feff}{text}");
        let little = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        [text.into_bytes(), marked.into_bytes(), little, big]
    });
    forms.concat()
}

/// Runs `kelda produce` for each input and returns the records as `KEY=VALUE(SIZE)`.
fn produce(options: &str, inputs: &[impl AsRef<[u8]>]) -> Result<Vec<u8>> {
    let broker = Broker::shared();
    let topic = create_topic(&mut Client::connect(broker)?, "input", 1);
    for input in inputs {
        run(&format!("kelda produce {topic} -b {broker} {options}"), input.as_ref())?;
    }
    run(&format!("kelda consume {topic} -b {broker} -e -f %k=%s(%S)"), b"")
}

#[test]
fn saved_text_gives_the_same_records() -> Result<()> {
    // In UTF-16, U+010A and U+0A05 contain the byte of a line feed.
    let forms = saved_forms("\u{10a}\u{a05}\u{100}\t😀\ngone\t\n\nk\ta\rb\n\n");
    let expected = "\u{10a}\u{a05}\u{100}=😀(4)gone=(-1)k=a\rb(3)".repeat(forms.len());
    assert_eq!(String::from_utf8(produce(r"-Z -K \t", &forms)?)?, expected);
    assert_eq!(produce("-q", &[&b"\xef\xbb\xbf"[..], b"\xff\xfe", b"\xe9\n"])?, b"=\xe9(1)");
    for invalid in [&b"\xff\xfea\0\n\0b"[..], b"\xff\xfea\0\n\0\0\xd8"] {
        let error = produce("-q", &[invalid]).expect_err("invalid UTF-16");
        assert!(error.to_string().contains("line 2 is not valid UTF-16"), "{error}");
    }
    Ok(())
}

#[test]
fn cr_line_endings_and_utf16_without_a_byte_order_mark_are_read() -> Result<()> {
    let text = "a:1\rb:é\r";
    let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big = text.replace('\r', "\r\n").encode_utf16().flat_map(u16::to_be_bytes).collect();
    let records = produce("-K :", &[text.as_bytes().to_vec(), little, big])?;
    assert_eq!(String::from_utf8(records)?, "a=1(1)b=é(2)".repeat(3));
    assert_eq!(produce("--raw", &[b"a\0\r\0b\0"])?, b"=a\0\r\0b\0(6)");
    Ok(())
}

#[test]
fn raw_input_and_whole_files_keep_their_bytes() -> Result<()> {
    assert_eq!(produce("--raw", &[b"\xff\xfea\r\n"])?, b"=\xff\xfea\r(4)");
    assert_eq!(produce("/dev/stdin", &[b"\xff\xfea\r\n"])?, b"=\xff\xfea\r\n(5)");
    Ok(())
}

#[test]
fn key_delimiters_have_the_escapes_of_kcat() -> Result<()> {
    for (flag, delimiter) in
        [(r"\x1f", "\x1f"), (r":\t:", ":\t:"), (r"\\", r"\\"), (r"\xé", r"\xé")]
    {
        assert_eq!(
            produce(&format!("-K {flag}"), &[format!("k{delimiter}v")])?,
            b"k=v(1)",
            "{flag}"
        );
    }
    Ok(())
}

#[test]
fn a_quoted_field_is_not_torn_apart() -> Result<()> {
    for (input, reason) in [
        ("a,1\n\"Smith, J\",2\n", "line 2: the -K delimiter is inside a quoted field"),
        ("1;\"tea, green\"\n", "line 1: the -K delimiter is inside a quoted field"),
        ("a,1,\"two\nlines\"\n", "line 1: a quoted field has a line break"),
    ] {
        let error = produce("-K ,", &[input]).expect_err(reason).to_string();
        assert!(error.contains(reason) && error.contains("produced 0"), "{error}");
    }
    assert_eq!(produce("-K , --raw", &[r#""a,b",2"#])?, br#""a=b",2(4)"#);
    let intact = [r#""a","b,c""#, r#"b,5" nail"#, "  ", r#"c,["\"","d"]"#].join("\n");
    assert_eq!(produce("-K ,", &[intact])?, br#""a"="b,c"(5)b=5" nail(7)c=["\"","d"](10)"#);
    Ok(())
}

#[test]
fn a_reset_plan_may_come_from_a_spreadsheet() -> Result<()> {
    let broker = Broker::shared();
    let mut client = Client::connect(broker)?;
    let (topic, group) = (create_topic(&mut client, "plan", 1), unique("a,b;c"));
    run(&format!("kelda produce {topic} -b {broker}"), b"a\nb\nc\n")?;
    let reset = format!(
        "kafka-consumer-groups --bootstrap-server {broker} --group {group} --reset-offsets \
         --execute --from-file /dev/stdin"
    );
    let layouts = [
        format!("sep=;\nTopic;Partition;Offset\n{topic};0;2;\n;;\n"),
        format!("{topic}\t0\t2\r"),
        format!("\n {topic} , \"0\", 2 \n \t\n"),
    ];
    let saved = saved_forms(&format!("\"{group}\",{topic},0,2\n"));
    for plan in saved.into_iter().chain(layouts.map(String::into_bytes)) {
        commit(&mut client, &group, &topic, 0);
        run(&reset, &plan)?;
        assert_eq!(committed(&mut client, &group, &topic), 2, "{}", plan.escape_ascii());
    }
    for (plan, reason) in [
        (format!("{topic},0,\"1,234\""), "line 1: expected TOPIC,PARTITION,OFFSET"),
        (format!("{topic},0,1\nother,{topic},0,1"), "line 2: group other is not selected"),
        (format!("{topic},0,0\n{topic},0,1"), "line 2: an earlier row has another offset"),
        (format!("Topic,Partition,Lag\n{topic},0,1"), "line 1: expected"),
        (format!("{topic},0,4"), "which ends at 3"),
        (String::new(), "no row has an offset"),
    ] {
        let error = run(&reset, plan.as_bytes()).expect_err(reason);
        assert!(error.to_string().contains(reason), "{error}");
    }
    let both = format!("{reset} --group {group}2");
    let plan = |partition| format!("\"{group}\",{topic},0,1\n\"{group}2\",{topic},{partition},1");
    assert!(run(&both, plan(7).as_bytes()).is_err());
    assert_eq!(committed(&mut client, &group, &topic), 2, "a refused file changes nothing");
    run(&both, plan(0).as_bytes())?;
    assert_eq!([group.clone(), group + "2"].map(|it| committed(&mut client, &it, &topic)), [1, 1]);
    Ok(())
}

#[test]
fn the_console_producer_checks_a_file_before_it_writes() -> Result<()> {
    let broker = Broker::shared();
    let topic = create_topic(&mut Client::connect(broker)?, "lines", 1);
    let produce = format!(
        "kafka-console-producer --bootstrap-server {broker} --topic {topic} --reader-property parse.key=true"
    );
    let large = format!("k\tv\nk\t{}\n", "x".repeat(2 << 20));
    for (input, reason) in [("k\tv\nno key\n", "line number 2"), (&large, "MESSAGE_TOO_LARGE")] {
        let error = run(&produce, input.as_bytes()).expect_err(reason);
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert_eq!(run(&format!("kelda consume {topic} -e -b {broker}"), b"")?, b"");
    Ok(())
}

#[test]
fn the_consumer_group_tool_does_not_reset_a_streams_group() -> Result<()> {
    let (broker, mut client) = (Broker::shared(), Client::connect(Broker::shared())?);
    let (topic, group) = (create_topic(&mut client, "streamed", 1), unique("streams"));
    let source = Subtopology {
        subtopology_id: text("0"),
        source_topics: vec![text(&topic)],
        ..Subtopology::default()
    };
    let join = StreamsGroupHeartbeatRequest {
        group_id: text(&group),
        member_id: text("member"),
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology { epoch: 0, subtopologies: vec![source] }),
        process_id: Some(text("process")),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..StreamsGroupHeartbeatRequest::default()
    };
    commit(&mut client, &group, &topic, 1);
    assert_eq!(client.call(1, &join).error_code, 0);
    let leave = StreamsGroupHeartbeatRequest { member_epoch: -1, topology: None, ..join };
    assert_eq!(client.call(1, &leave).error_code, 0);
    commit(&mut client, &group, &topic, 2);
    let reset = format!(
        "kafka-consumer-groups --bootstrap-server {broker} --group {group} --reset-offsets \
         --topic {topic} --to-earliest --execute"
    );
    assert!(run(&reset, b"").is_err());
    assert_eq!(committed(&mut client, &group, &topic), 2);
    Ok(())
}

#[test]
fn addresses_may_have_a_scheme() -> Result<()> {
    let admin = format!("127.0.0.1:{}", free_port_pair());
    let broker = Broker::start_kind(Kind::Kelda, &[("kelda.admin.listener", &admin)]);
    for command in [
        "kelda topic create t",
        "kelda produce t",
        "kelda consume t -e",
        "kelda group list",
        "kelda txn list",
        "kelda bench requests -d 0.1 -w 0",
        "kelda bench connections -n 1 -d 0.1",
        "kafka-topics --list",
        "kafka-broker-api-versions",
        "kafka-cluster cluster-id",
        "kafka-get-offsets",
        "cub kafka-ready 1 60",
    ] {
        let address = broker.address();
        run(
            &format!("{command} --bootstrap-server PLAINTEXT://{address},MY_NET://{address}"),
            b"",
        )?;
    }
    assert_eq!(run(&format!("kelda health --watch --admin http://{admin}/"), b"")?, b"ready\n");
    Ok(())
}

#[test]
fn a_failed_benchmark_deletes_its_temporary_topic() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &[]);
    let address = broker.address();
    let line = format!("kelda bench produce -d 0.1 -w 0 -r 1 -s 2000000 -b {address}");
    let error = run(&line, b"").expect_err("the batch is too large");
    assert!(error.to_string().contains("MESSAGE_TOO_LARGE"), "{error}");
    let topics = run(&format!("kelda topic list -b {address}"), b"")?;
    assert!(!String::from_utf8(topics)?.contains("kelda-bench"));
    Ok(())
}
