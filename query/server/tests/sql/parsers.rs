//! The functions that parse logfmt, syslog and web server logs.

use pyralog_query::output::Format;
use serde_json::{Value, json};

use crate::files::{Local, Random};

const LOGFMT: &str = r#"level=info msg="a \"b\" \u00e9" ok n=3 level=x"#;
const RFC_5424: &str =
    r#"<165>1 2026-03-01T11:00:00.003+01:00 h app 12 ID7 [o@1 a="1" b="x\]\"y"][e] hi"#;
const RFC_3164: &str = "<34>Oct  1 22:14:15 h su[12]: 'su root' failed";
const COMBINED: &str = r#"192.0.2.1 - bob [01/Mar/2026:10:00:00 +0100] "GET /a HTTP/1.1" 200 12 "-" "M \x22q\x22" 0.3"#;

/// Returns the result of `call` for a line, without its null fields.
fn parsed(local: &mut Local, call: &str, line: &str) -> Value {
    let sql = format!("SELECT {call} AS r FROM (SELECT '{}' AS line)", line.replace('\'', "''"));
    let text = local.query(&sql, Format::Json);
    let mut result = serde_json::from_str::<Value>(&text).expect(&text)["r"].take();
    if let Some(fields) = result.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    result
}

#[test]
fn lines_are_split_into_their_fields() {
    let mut local = Local::new();
    let (syslog, access) = ("parse_syslog(line, '2026-01-01')", "parse_access_log(line)");
    for (call, line, expected) in [
        (
            "parse_logfmt(line)",
            LOGFMT,
            json!({"level": "info", "msg": "a \"b\" é", "ok": "", "n": "3"}),
        ),
        (syslog, "<34>1 - - - - - -", json!({"facility": 4, "severity": 2})),
        (
            syslog,
            RFC_5424,
            json!({
                "facility": 20, "severity": 5, "time": "2026-03-01T10:00:00.003Z",
                "time_text": "2026-03-01T11:00:00.003+01:00", "host": "h", "app": "app", "pid": "12",
                "message_id": "ID7", "data": {"o@1.a": "1", "o@1.b": "x]\"y"}, "message": "hi",
            }),
        ),
        (
            syslog,
            RFC_3164,
            json!({
                "facility": 4, "severity": 2, "time": "2025-10-01T22:14:15Z", "time_text": "Oct  1 22:14:15",
                "host": "h", "app": "su", "pid": "12", "message": "'su root' failed",
            }),
        ),
        ("parse_syslog(line).time", RFC_3164, Value::Null),
        ("parse_syslog(line).app", "2026-03-01T10:00:00+0100 h sshd[1]: hi", json!("sshd")),
        ("parse_syslog(line).data['o@1.a']", RFC_5424, json!("1")),
        (
            access,
            COMBINED,
            json!({
                "client": "192.0.2.1", "user": "bob", "time": "2026-03-01T09:00:00Z", "request": "GET /a HTTP/1.1",
                "method": "GET", "path": "/a", "protocol": "HTTP/1.1", "status": 200, "bytes": 12,
                "user_agent": "M \"q\"", "extra": "0.3",
            }),
        ),
        (
            access,
            r#"::1 - - [01/Mar/2026:10:00:00 +0000] "\x16\x03" 400 -"#,
            json!({
                "client": "::1", "time": "2026-03-01T10:00:00Z", "request": "\x16\x03", "status": 400,
            }),
        ),
    ] {
        assert_eq!(parsed(&mut local, call, line), expected, "{line}");
    }
}

#[test]
fn a_line_of_another_format_is_null() {
    let mut local = Local::new();
    let others = "\nhello world\n2026-03-01T10:00:00Z INFO up\na=\"open\n<999>1 - - - - - -";
    local.write("a.log", [LOGFMT, RFC_5424, RFC_3164, COMBINED, others].join("\n"));
    let sql =
        "SELECT count(*) AS n, count(parse_logfmt(value)) AS l, count(parse_syslog(value)) AS s,
        count(parse_access_log(value)) AS a, count(parse_logfmt(value)['n']) AS k FROM '@/a.log'";
    assert_eq!(local.csv(sql), "n,l,s,a,k\n9,1,2,1,1\n");
}

#[test]
fn mutated_lines_never_fail_a_query() {
    let (mut random, mut local, mut lines) = (Random(3), Local::new(), String::new());
    for round in 0..8000 {
        let line = [LOGFMT, RFC_5424, RFC_3164, COMBINED][round % 4];
        let start = random.below(line.len());
        let end = line.len().min(start + random.below(4));
        let inserted =
            random.text(&["é", "\\", "\"", " ", "[", "]", "=", "\\x", "\\u", "99999999999"], 3);
        lines +=
            &json!({ "line": format!("{}{inserted}{}", &line[..start], &line[end..]) }).to_string();
        lines += "\n";
    }
    local.write("a.jsonl", lines);
    let sql = "SELECT least(count(parse_logfmt(line)), count(parse_syslog(line, now())) / 2,
        count(parse_access_log(line))) BETWEEN 500 AND 1999 AS ok FROM '@/a.jsonl'";
    assert_eq!(local.csv(sql), "ok\ntrue\n");
}
