//! `spillgate key import` and `export`.

use std::fmt::Write as _;

use serde_json::{Value, json};
use spillgate_harness::command::{Outcome, command, finish};

use crate::commands::key::Subject;

impl Subject {
    pub async fn import(&self, limit: &str, file: impl AsRef<[u8]>, flags: &[&str]) -> Outcome {
        std::fs::write(self.0.directory.path().join("k.csv"), file).unwrap();
        self.run(&[&["key", "import", limit, "k.csv"], flags].concat()).await
    }

    pub async fn keys(&self, limit: &str) -> Value {
        self.0.get(&format!("/v1/limits/{limit}/keys")).await["keys"].take()
    }
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[tokio::test]
async fn an_import_accepts_common_encodings_delimiters_and_number_formats() {
    let plain = "key,plan,rate,burst\nmüller,gold,,\nz,,2/h,1500\n";
    let tabs = plain.replace(',', "\t").replace('\n', "\r\n");
    let files: [Vec<u8>; 12] = [
        plain.into(),
        format!("\u{feff}{}", plain.replace(',', ";").replace('\n', "\r\n").replace("1500", "1.500,00")).into(),
        plain.replace('\n', "\r").replace("1500", "\"1,500\"").into(),
        plain.replace(',', " | ").replace("1500", "1\u{a0}500").into(),
        utf16(&format!("\u{feff}{tabs}"), u16::to_le_bytes),
        utf16(&format!("\u{feff}{tabs}"), u16::to_be_bytes),
        "key,plan,rate,burst\nmüller,gold\nz,,2/h,1500.0".into(),
        format!("sep=;\n{}", plain.replace(',', ";")).into(),
        format!("Customers; key accounts, 2026,,\n,,,\n\n{plain},,,\n\n").into(),
        ",Burst , RATE,Key,Plan,\n,,,\"müller\",gold,\n\n,1500, \"2/h\", z ,,\n".into(),
        format!("{plain}{plain}").into(),
        plain.replace("1500", "1'500").into(),
    ];

    let subject = Subject::start().await;
    let expected = json!([{"key": "müller", "plan": "gold"}, {"key": "z", "rate": "2/h", "burst": 1500}]);
    for file in files {
        let outcome = subject.import("bucket", &file, &[]).await;
        assert_eq!(outcome.out, "set 2 keys, 2 of them new\n", "{}: {outcome:?}", file.escape_ascii());
        assert_eq!(subject.keys("bucket").await, expected, "{}", file.escape_ascii());
        for key in ["m%C3%BCller", "z"] {
            subject.0.client().delete(&format!("/v1/limits/bucket/keys/{key}")).await.unwrap();
        }
    }

    let file = b"Name,key,plan\n\"two\nlines\",\xc8\xe2\xe0\xed,gold\n";
    subject.import("bucket", file, &["--encoding", "cp1251", "--skip-column", "name"]).await.good();
    assert_eq!(subject.keys("bucket").await, json!([{"key": "Иван", "plan": "gold"}]));
}

#[tokio::test]
async fn a_file_that_is_not_utf8_needs_its_encoding_or_a_byte_order_mark() {
    let subject = Subject::start().await;
    let ascii = "key,plan\nLodz,gold\n";
    let files: [(Vec<u8>, &str, usize, &str); 5] = [
        (b"key,plan\n\xa3\xf3d\x9f,gold\n".into(), "windows-1250", 2, "Łódź"),
        (b"key,plan\nm\xfcller,gold\n".into(), "windows-1252", 2, "müller"),
        (utf16(ascii, u16::to_le_bytes), "utf-16le", 1, "Lodz"),
        (utf16(ascii, u16::to_be_bytes), "utf-16be", 1, "Lodz"),
        ("\u{feff}key,plan\nŁódź,gold\n".into(), "windows-1250", 0, "Łódź"),
    ];

    for (file, encoding, invalid_line, key) in files {
        if invalid_line > 0 {
            let error = format!("k.csv:{invalid_line}: this line is not UTF-8");
            subject.import("bucket", &file, &[]).await.assert_fails(2, &[&error, "--encoding"]);
        }

        subject.import("bucket", &file, &["--encoding", encoding]).await.good();
        assert_eq!(subject.keys("bucket").await, json!([{"key": key, "plan": "gold"}]), "{encoding}");
        subject.run(&["key", "delete", "bucket", key]).await.good();
    }
}

#[tokio::test]
async fn dates_are_read_as_spreadsheets_write_them() {
    let subject = Subject::start().await;
    for (written, meant) in [
        ("2026-01-31 00:00:00", "2026-01-31T00:00"),
        ("2026/1/2", "2026-01-02T00:00"),
        ("01.02.2026 9:30", "2026-02-01T09:30"),
        ("31/01/2026", "2026-01-31T00:00"),
        ("1/31/2026 12:15:00 AM", "2026-01-31T00:15"),
        ("1/1/2026 1:15 pm", "2026-01-01T13:15"),
    ] {
        let file = format!("Key,Time Zone,Starts,Expires At\nk,Asia/Tokyo,{written},2100-01-31 09:00:00+09:00\n");
        subject.import("api", file, &[]).await.good();
        let expected =
            json!({"key": "k", "timezone": "Asia/Tokyo", "starts": meant, "expires_at": "2100-01-31T00:00:00Z"});
        assert_eq!(subject.keys("api").await[0], expected, "{written}");
    }
}

#[tokio::test]
async fn an_import_error_names_its_line_and_changes_nothing() {
    let subject = Subject::start().await;
    let rows: [(&[u8], &str); 15] = [
        (b"b,lead", "lead"),
        (b"b,,fast", "fast"),
        (b"b,,1/h,1.5", "burst \"1.5\" must be a whole number"),
        (b"b,,1/h,1.000", "burst \"1.000\" must be a whole number"),
        (b"b,,,,1/2/2026", "with the day or with the month first"),
        (b"b,,,,46031.5208", "starts \"46031.5208\" seems to be a spreadsheet's number for a date: format"),
        (b"b,,,,1/13/26", "no year of four digits"),
        (b"b,,1/h,1,,000", "\"000\" is in column 6, which has no name"),
        (b",gold", "the key is missing"),
        (b"Total,,,1500", "this looks like a row of sums"),
        (b"Total", "the key \"Total\" has no settings"),
        (b"\"a\r\nb\",,2/h", "has other settings on line 4"),
        (b"\"b,gold\r\nc,gold", "a quote is not closed"),
        (b"1.23457E+15,gold", "a spreadsheet has rounded the key"),
        (b"\xc8\xe2\xe0\xed,gold", "this line is not UTF-8; save the file as CSV in UTF-8, or name its encoding"),
    ];

    for (row, part) in rows {
        let file =
            [b"Title\r\n\r\nkey,plan,rate,burst,starts\r\n\"a\r\nb\",gold\r\n\r\n", row, b"\r\nz,gold\r\n"].concat();
        subject.import("bucket", file, &[]).await.assert_fails(2, &["k.csv:7: ", part, "nothing was changed"]);
    }

    let files: [(&[u8], &str); 7] = [
        (b"", "k.csv:1: there is no header"),
        (b"a,gold\n", "k.csv:1: there is no header"),
        (b"\rkey,plan,brust\ra,gold\r", "k.csv:2: the column \"brust\" is none of key, plan,"),
        (b"key,plan,Plan\n", "k.csv:1: the column \"Plan\" is there twice"),
        (b"key,plan\n\xc3\xbc,gold\n\xfc,gold\n", "k.csv:3: this line is not UTF-8"),
        (b"\xff\xfek\0\n\0\0\xd8", "k.csv:2: this line is not UTF-16LE"),
        (b"PK\x03\x04", "this is a workbook"),
    ];
    for (file, part) in files {
        subject.import("bucket", file, &[]).await.assert_fails(2, &[part]);
    }

    let tried = subject.import("bucket", "key,plan\na,gold\n", &["--dry-run"]).await.good();
    assert_eq!(tried, "would set 1 key, 1 of them new\n");
    assert_eq!(subject.keys("bucket").await, json!([]));
}

#[tokio::test]
async fn an_invisible_character_does_not_silently_make_another_key() {
    let subject =
        Subject::with("[[limit]]\nname = 'api'\nrate = '9/month'\nplan = [{ name = 'gold', rate = '99/month' }]").await;
    let imports =
        [("key import api", "plan", "gold"), ("customer import", "plan", "gold"), ("usage import api", "used", "1")];

    for (command, column, value) in imports {
        let import = async |cell: &str| {
            std::fs::write(subject.0.directory.path().join("k.csv"), format!("key,{column}\n{cell},{value}\n"))
                .unwrap();
            subject.line(&format!("{command} k.csv")).await
        };
        for cell in ["a b\u{a0}", "\"a b\"\u{a0}", " \"a b\u{a0}\"", "\u{a0}\"a b\""] {
            import(cell).await.good();
            assert_eq!(subject.keys("api").await, json!([{"key": "a b", "plan": "gold"}]), "{command}: {cell:?}");
        }
        for (cell, cause) in
            [("a\u{a0}b", "a no-break space"), ("a b\u{202c}", "U+202C"), ("a b\0", "U+0000"), ("u\u{308}", "in parts")]
        {
            import(cell).await.assert_fails(2, &["k.csv:2: the key", cause, "apostrophe", "nothing was changed"]);
        }
    }
    assert_eq!(subject.json("usage list api").await["usage"].as_array().unwrap().len(), 1);

    let marked = subject.import("api", "key,plan\n'007\u{a0},gold\n", &[]).await;
    marked.assert_fails(0, &["k.csv:2: the key \"007\\u{a0}\" has a no-break space", "stay as they are"]);
}

#[tokio::test]
async fn a_large_file_is_checked_to_its_end_before_any_key_is_set() {
    let subject = Subject::start().await;
    let mut file = "key,plan,rate,burst,concurrency,timezone,starts,expires_at\n".to_owned();
    // the first keys fill a request by their size, the others by their number
    for i in 0..16_000 {
        writeln!(file, "k{i:05}{},gold,,,,,,", "x".repeat(if i < 1500 { 1000 } else { 0 })).unwrap();
    }
    subject.import("api", file.clone() + "last,lead\n", &[]).await.assert_fails(2, &["k.csv:16002: ", "lead"]);
    assert_eq!(subject.keys("api").await, json!([]));
    let outcome = subject.import("api", &file, &[]).await;
    assert_eq!(outcome.out, "set 16000 keys, 16000 of them new\n", "{outcome:?}");
    assert!(outcome.err.contains(" of 16000 keys checked\n") && outcome.err.ends_with(" of 16000 keys set\n"));
    assert!(subject.line("key export api").await.good() == file);
}

#[tokio::test]
async fn an_export_is_safe_in_a_spreadsheet_and_imports_unchanged() {
    let (from, to) = (Subject::start().await, Subject::start().await);
    assert_eq!(
        to.import("api", from.line("key export api").await.good(), &[]).await.good(),
        "set 0 keys, 0 of them new\n"
    );

    let cells = [
        ("=1+1", "'=1+1"),
        ("+49", "'+49"),
        ("-x", "'-x"),
        ("@SUM(A1)", "'@SUM(A1)"),
        ("\t=1", "\"'\t=1\""),
        ("a;=1", "\"a;=1\""),
        ("'=1", "''=1"),
        ("'a", "'a"),
        ("'", "'"),
        (" ", "\"' \""),
        ("' a", "\"'' a\""),
        ("a ", "\"'a \""),
        ("\"a\",\r\nb", "\"\"\"a\"\",\r\nb\""),
        ("007", "'007"),
        ("1234567890123456", "'1234567890123456"),
        ("1.2E+15", "'1.2E+15"),
        ("3-4", "'3-4"),
        ("true", "'true"),
        ("42", "42"),
        ("192.0.2.7", "192.0.2.7"),
        ("key", "key"),
        ("😀", "😀"),
        ("😀\0", "'😀\0"),
        ("a\u{a0}", "'a\u{a0}"),
        ("a\u{a0}b", "'a\u{a0}b"),
        ("a\u{200e}", "'a\u{200e}"),
    ];

    let mut keys: Vec<Value> = cells.iter().map(|(key, _)| json!({"key": key, "plan": "gold"})).collect();
    keys.push(json!({"key": "all", "rate": "9/month", "timezone": "Etc/GMT+3", "starts": "2026-01-31T06:30",
        "expires_at": "2100-01-01T00:00:00Z"}));
    from.0.post("/v1/limits/api/keys", json!({ "keys": keys })).await.unwrap();

    assert_eq!(from.line("key export api out.csv").await.good(), "");
    let path = from.0.directory.path().join("out.csv");
    let exported = std::fs::read_to_string(&path).unwrap();
    assert!(exported.starts_with("\u{feff}key,plan,"), "{exported}");
    for (_, cell) in cells {
        assert!(exported.contains(&format!("\n{cell},gold,,,,,,\n")), "{cell:?} in {exported}");
    }

    let mut import = command(&["key", "import", "api", "-", "--addr", &to.0.http.to_string()]);
    import.stdin(std::fs::File::open(path).unwrap());
    assert_eq!(finish(import).await.good(), "set 27 keys, 27 of them new\n");
    assert_eq!(to.keys("api").await, from.keys("api").await);
}
