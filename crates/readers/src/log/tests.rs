//! Each format, and each form in which a file is saved, gives the same requests.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use proptest::prelude::*;

use super::*;

/// The requests of a log as text, and then the note about skipped lines.
fn read_with(args: &LogArgs, bytes: impl AsRef<[u8]>) -> Result<Vec<String>, String> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes.as_ref()).unwrap();
    let headers = [HeaderName::from_static("user-agent")];
    let mut reader = Reader::new(Options { args, headers: &headers, has_secrets: false, is_trace: false });
    let mut all = Vec::new();
    let read = reader.read(file.path(), &ProgressBar::hidden(), &mut |request| {
        let mut words = vec![(request.time.0 / 1_000_000).to_string(), request.key()?.into_owned()];
        words.extend(request.cost.map(|cost| cost.to_string()));
        let others = [Field::Method, Field::Uri, Field::Host, Field::Header(0), Field::Node];
        words.extend(others.into_iter().filter_map(|field| request.get(field)).map(str::to_owned));
        all.push(words.join(" "));
        Ok(())
    });
    read.and_then(|()| reader.require_usable()).map_err(|error| format!("{error:#}"))?;
    all.extend(reader.skipped_note().map(|note| note.replace(file.path().to_str().unwrap(), "log")));
    Ok(all)
}

fn read(bytes: impl AsRef<[u8]>) -> Result<Vec<String>, String> {
    read_with(&LogArgs::default(), bytes)
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

/// Pairs of lines: one of a log, and what it says after the time and the address.
const FORMATS: &str = r#"192.0.2.7 - - [31/Jan/2026:09:30:07 +0000] "GET /a?b=1,time,2 HTTP/1.0" 200 5
GET /a?b=1,time,2
192.0.2.7 - ann lee [31/Jan/2026:10:30:07 +0100] "POST /a b HTTP/1.1" 200 - "-" "say \"hi\" \xC3\xA4" "198.51.100.1"
POST /a b say "hi" ä
shop.example:443 ::ffff:192.0.2.7 id ann [31/Jan/2026:09:30:07 +0000] "GET / HTTP/2.0" 200 5 "-" "cli"
GET / shop.example:443 cli
web-1  | 192.0.2.7 - - [2026-01-31T09:30:07+00:00] "-" 400 0 "-" "cli"
cli
[2026-01-31T09:30:07.000Z] "GET /a HTTP/2" 200 - 0 5 3 2 "198.51.100.1, 192.0.2.7" "cli" "4f1c" "shop.example" "10.0.0.1:80"
GET /a shop.example cli
[2026-01-31T09:30:07.000Z] "GET /a HTTP/1.1" 200 - via_upstream - "-" 0 5 3 2 "-" "cli" "4f1c" "shop" "10.0.0.1:80" inbound|80|| 127.0.0.6:1 10.0.0.1:80 192.0.2.7:4711 - default
GET /a shop cli
<14>1 2026-01-31T09:30:09Z lb envoy 1 - - [2026-01-31T09:30:07.000Z] "GET /a HTTP/2" 200 - 0 5 3 2 "192.0.2.7" "cli" "4f1c" "shop" "-" "more"
GET /a shop cli
{"log":"access.log.1:192.0.2.7 - - [31/Jan/2026:09:30:07 +0000] \"GET /a HTTP/1.0\" 200 5\n","stream":"stdout","time":"2026-01-31T09:30:09Z"}
GET /a
{"time_local":"31/Jan/2026:09:30:07 +0000","remote_addr":"192.0.2.7","request":"POST /a HTTP/1.1"}
POST /a
2026/01/31 09:30:07.000	INFO	http.log.access	handled request	{"request": {"client_ip": "192.0.2.7", "uri": "/a"}}
/a
Jan 31 09:30:07 lb haproxy[12]: 192.0.2.7:4711 [31/Jan/2026:09:30:07.000] web~ shop/s1 1/0/2/3/6 200 5 - - ---- 1/1/1/1/0 0/0 {a|b} "GET /a HTTP/1.1"
GET /a
{"ts":1769851807.0,"request":{"remote_ip":"10.0.0.9","client_ip":"192.0.2.7","method":"GET","host":"shop","uri":"\/a","headers":{"User-Agent":["cli"]}},"user_id":"","resp_headers":{"Date":["x"]}}
GET /a shop cli
{"ClientAddr":"10.0.0.9:1","ClientHost":"192.0.2.7","RequestHost":"shop","RequestMethod":"GET","RequestPath":"/a","StartUTC":"2026-01-31T09:30:07Z","request_User-Agent":"cli","time":"2026-01-31T09:30:09Z"}
GET /a shop cli
{"ClientIP":"192.0.2.7","ClientRequestHost":"shop","ClientRequestMethod":"GET","ClientRequestURI":"/a","ClientRequestUserAgent":"cli","EdgeStartTimestamp":1769851807000000000}
GET /a shop cli
192.0.2.7 shop.example - - [31/Jan/2026:09:30:10 +0000] "GET /a HTTP/1.1" 200 5 "-" "cli" "4f1c" rt=3.002 urt=1.000
GET /a shop.example cli
{"ClientAddr":"10.0.0.9:1","ClientHost":"198.51.100.1, 192.0.2.7","RequestPath":"/a","StartUTC":"2026-01-31T09:30:07Z"}
/a
{"time":"2026-01-31T09:30:07Z","logger":"http.server","ip":"192.0.2.7","path":"/a","request_time":2500}
/a
192.0.2.7 (198.51.100.1, 198.51.100.2) - - [31/Jan/2026:09:30:07 +0000] "GET /a HTTP/1.1" 200 5
GET /a
198.51.100.1, 192.0.2.7 - - [31/Jan/2026:09:30:07 +0000] "GET /a HTTP/1.1" 200 5 "-" "cli" 80 0.004 [web] []
GET /a cli
[2026-01-31T09:30:07.000Z] "GET /a HTTP/1.1" 200 - via_upstream - "-" 0 5 3 2 "192.0.2.7,10.0.0.5" "cli" "4f1c" "shop" "10.0.0.1:80" outbound|80|| 10.0.0.2:1 10.0.0.2:80 192.0.2.7:0 - default
GET /a shop cli
h2 2026-01-31T09:30:09.500000Z app/shop/1 192.0.2.7:4711 10.0.0.1:80 0.001 2.4 0.000 200 200 30 50 "GET https://shop:443/a HTTP/2.0" "cli" - - arn "Root=1" "shop" "-" 0 2026-01-31T09:30:07.000000Z "forward"
GET https://shop:443/a cli
2026-01-31T09:30:07.000000Z shop 192.0.2.7:4711 10.0.0.1:80 0.001 2.4 0.000 200 200 0 50 "GET http://shop:80/a HTTP/1.1" "cli" - -
GET http://shop:80/a cli
{"httpRequest":{"remoteIp":"192.0.2.7","requestMethod":"GET","requestUrl":"https://shop/a","userAgent":"cli","latency":"2s"},"timestamp":"2026-01-31T09:30:07Z"}
GET https://shop/a cli
{"ts":1769851809.5,"logger":"http.log.access.log0","request":{"client_ip":"192.0.2.7","uri":"/a"},"duration":2.5}
/a
{"start_time":"2026-01-31T09:30:07Z","duration":2500,"client":"web","downstream_remote_address":"192.0.2.7:0","path":"/a"}
/a"#;

#[test]
fn a_w3c_log_is_read_by_its_latest_fields() {
    let iis = "#Software: IIS\n#Fields: date time s-ip cs-uri-stem cs-uri-query c-ip cs(User-Agent) time-taken\n\
               2026-01-31 09:30:09 10.0.0.1 /a b=1 192.0.2.7 my+cli 2000\n";
    let cloudfront = "#Version: 1.0\n#Fields: date time c-ip cs-uri-stem cs(User-Agent) cs-uri-query time-taken\n\
                      2026-01-31\t09:30:09\t192.0.2.7\t/a\tmy%20cli\tb=1\t2.001\n";
    for log in [[iis, cloudfront], [cloudfront, iis]] {
        assert_eq!(read(log.concat()).unwrap(), ["1769851807000 192.0.2.7 /a?b=1 my cli"; 2]);
    }
}

#[test]
fn only_access_lines_are_requests() {
    let lines = ["http.log.error", "admin.api", "http.log.access"]
        .map(|logger| format!(r#"{{"ts":1,"logger":"{logger}","request":{{"client_ip":"192.0.2.7"}}}}"#));
    let all = read(lines.join("\n")).unwrap();
    assert!(all.len() == 2 && all[1].contains("Skipped 2 lines"), "{all:?}");
}

#[test]
fn each_format_is_recognised() {
    for pair in FORMATS.lines().collect::<Vec<_>>().chunks(2) {
        assert_eq!(read(pair[0]), Ok(vec![format!("1769851807000 192.0.2.7 {}", pair[1])]), "{}", pair[0]);
    }
}

/// The status in a log with one request.
fn status_in(log: &str) -> Option<u16> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(log.as_bytes()).unwrap();
    let args = &LogArgs::default();
    let mut reader = Reader::new(Options { args, headers: &[], has_secrets: false, is_trace: false });

    let mut status = None;
    let mut take = |request: &Request<'_>| {
        status = request.status();
        Ok(())
    };
    reader.read(file.path(), &ProgressBar::hidden(), &mut take).unwrap();
    status
}

#[test]
fn the_status_is_read_from_each_format() {
    for line in FORMATS.lines().step_by(2).filter(|line| line.contains(" 200 ")) {
        assert_eq!(status_in(&line.replacen(" 200 ", " 404 ", 1)), Some(404), "{line}");
    }
    for field in [
        r#""status":404"#,
        r#""status":"info","http":{"status_code":"404"}"#,
        r#""OriginStatus":200,"DownstreamStatus":404"#,
        r#""EdgeResponseStatus":404"#,
        r#""httpRequest":{"status":404}"#,
        r#""response_code":404"#,
    ] {
        assert_eq!(status_in(&format!(r#"{{"ts":1,"ip":"192.0.2.7",{field}}}"#)), Some(404), "{field}");
    }
    for log in [
        "#Fields: date time c-ip sc-status\n2026-01-31 09:30:09 192.0.2.7 404\n",
        "Time;IP;Status Code\n1;192.0.2.7;404,0\n",
        "time,ip,status\n1,192.0.2.7,404 Not Found\n",
    ] {
        assert_eq!(status_in(log), Some(404), "{log}");
    }
}

#[test]
fn a_table_is_read_by_its_header_or_its_order() {
    for text in [
        "# a,\"b\n0.5,ä,2E+00\n# c\"",
        "# made by hand\n\n0,5;ä;2,0\n;;\n",
        "Cost\tKey\tTime\n2\t\"ä\"\t0.5\nCost\tKey\tTime\n",
        "sep=,\nRequests\nDate,2026-01-31\ntime, key, cost, remark\n0.5, ä, 2,\"two\nlines\"\n",
        "Time (s),key,cost\n0.5,ä,2",
    ] {
        assert_eq!(read(text), Ok(vec!["500 ä 2".to_owned()]), "{text}");
    }
    assert_eq!(read("time,client\n1,\"Acme, Inc.\"").unwrap(), ["1000 Acme, Inc."]);
    let apart = read("date,time,ip\n1/2/2026,0:00:00,2001:db8::1\n1/31/2026,9:30:07,pc.example\n").unwrap();
    assert_eq!(apart, ["1767312000000 2001:db8::/64", "1769851807000 pc.example"]);
}

#[test]
fn flags_name_the_fields() {
    let flags = |names: [&str; 4]| {
        let [time, key, cost, node] = names.map(|name| Some(name.to_owned()));
        LogArgs { time, key, cost, node, ..LogArgs::default() }
    };
    let named = flags(["when", "user.id", "tokens", "pod"]);
    for (args, text) in [
        (&named, r#"{"time":9,"when":"0.5","user":{"id":12345678901234567890123},"tokens":2,"pod":"a"}"#),
        (&named, "pod,User ID,when,tokens\na,12345678901234567890123,0.5,2"),
        (&flags(["3", "2", "4", "1"]), "a,12345678901234567890123,0.5,2,x"),
    ] {
        assert_eq!(read_with(args, text), Ok(vec!["500 12345678901234567890123 2 a".to_owned()]), "{text}");
    }
    let behind = LogArgs { key: Some("X-Forwarded-For".to_owned()), ..LogArgs::default() };
    assert_eq!(
        read_with(&behind, "time;ip;http_x_forwarded_for\n1;10.0.0.1;a, 2001:db8::1").unwrap(),
        ["1000 2001:db8::/64"]
    );
    let error = read_with(&named, "when,user_id,pod\n1,a,b").unwrap_err();
    assert_eq!(error, "no line has a value in the field \"tokens\", which --cost names");
}

#[test]
fn the_encoding_of_a_log_does_not_change_its_requests_across_blocks() {
    let filler = "x".repeat(1000);
    let rows: String = (0..3300).map(|n| format!("{n},ä{n},\"\n{filler}\"\n")).collect();
    let text = format!("time,key,remark\n{rows}broken\n");
    let expected = read(&text).unwrap();
    assert_eq!((expected.len(), expected[3299].as_str()), (3301, "3299000 ä3299"));
    assert!(expected[3300].starts_with("Skipped 1 line that could not be read. The first is log:6602: the time"));
    let forms: [Vec<u8>; 5] = [
        format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        text.replace('\n', "\r").into(),
        format!("\0\0\0\0\0{text}").into(),
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
        [gzip(&text[..100]), gzip(&text[100..])].concat(),
    ];
    for (index, form) in forms.iter().enumerate() {
        assert!(read(form).as_ref() == Ok(&expected), "form {index}");
    }
}

#[test]
fn invalid_bytes_in_a_log_are_replaced() {
    assert_eq!(read(b"1,m\xfcller\n2,m\xc3\xbcller\n").unwrap(), ["1000 m\u{fffd}ller", "2000 müller"]);
}

#[test]
fn a_bad_line_is_skipped_and_the_others_are_read() {
    let long = format!("2,{}", "k".repeat(5 << 20));
    for (line, cause) in [("2,\"b", "a quote"), ("2,b,-1", "the cost"), ("2,", "no key"), (&long, "the key has")] {
        let all = read(format!("1,a\n{line}\n3,\"c\"\n4,d\n")).unwrap();
        assert_eq!(all[..3], ["1000 a", "3000 c", "4000 d"]);
        assert!(all[3].contains("1 line") && all[3].contains("log:2: ") && all[3].contains(cause), "{}", all[3]);
    }
}

#[test]
fn thousands_separators_in_a_time_are_not_taken_for_a_decimal_mark() {
    for log in ["ms,key\n0,a\n\"1,250\",a", "ms;key\n0;a\n1.250;a", "0;a\n1 250;a", "0;a\n3.600.000;a"] {
        assert!(read(log).unwrap_err().contains("thousands separators"), "{log}");
    }
    for (log, millis) in [("ms,key\n1.250,a", 1), ("ms;key\n1,250;a", 1), ("1.250;a", 1250), ("1,250\ta", 1250)] {
        assert_eq!(read(log), Ok(vec![format!("{millis} a")]), "{log}");
    }
}

#[test]
fn a_file_without_a_readable_line_is_explained() {
    let packed = gzip("1,a\n2,b\n");
    let cases: [(&[u8], &str); 11] = [
        (b"1\0,\0a\0\n\0", "--encoding"),
        (b"\x001\0,\0a\0\n", "--encoding"),
        (
            b"hello \x1b[31m",
            "no known format; if the file is CSV, name the field of the time with --time: hello \\u{1b}",
        ),
        (b"id,when,ip\n1,2026-01-31T09:30:07Z,a", "--time"),
        (b"time,user\n1,a", "name a field with --key"),
        (b"time,key\n1.76985E+12,a", "a spreadsheet has rounded"),
        (b"1/2/2026 9:30,a", "--date-order"),
        (b"[\n  {\n    \"time\": 1,\n    \"key\": 2\n  }\n]", "jq -c"),
        (b"[{\"time\":1,\"key\":2},{\"time\":1,\"key\":2}]", "jq -c"),
        (b"\x28\xb5\x2f\xfd....", "zstd"),
        (&packed[..packed.len() - 9], "cannot read"),
    ];
    for (bytes, cause) in cases {
        let error = read(bytes).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

proptest! {
    #[test]
    fn no_damage_to_a_line_causes_a_panic(line in 0..FORMATS.lines().count() / 2, at in 0..250_usize, cut in 0..30_usize, new in "[\\[\\]\"\\\\ä ,:{\n]{0,4}") {
        let mut bytes = FORMATS.lines().nth(2 * line).unwrap().as_bytes().to_vec();
        let at = at % bytes.len();
        bytes.splice(at..bytes.len().min(at + cut), new.into_bytes());
        let _ = read(bytes);
    }
}
