//! Tests of unusual sequences of messages in the `PostgreSQL` protocol.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _};
use pyralog_shard::DataConfig;

use crate::http::Program;
use crate::server::Served;

/// Messages that are sent at once, each with the responses of `PostgreSQL` 15. A message starts with the letter of its type, and `-`
/// is the unnamed statement or portal. `Bind` lists its formats as `f`, its values as `v`, and the formats of its result as `r`.
const SEQUENCES: &[(&str, &str)] = &[
    (
        "P - SELECT 1 | B - - | E - 0 | P - SELECT nothing | B - - | E - 0 | Q SELECT 2 | S | Q SELECT 3",
        "1 2 D(1) C(SELECT 1) E(42703) Z(I) T(?column?/23) D(3) C(SELECT 1) Z(I)",
    ),
    (
        "P - INSERT INTO t VALUES (4) | B - - | E - 0 | P - INSERT INTO t VALUES (1) | B - - | E - 0 | S | Q SELECT \
         count(*) FROM t",
        "1 2 C(INSERT 0 1) 1 2 E(23505) Z(I) T(count/20) D(3) C(SELECT 1) Z(I)",
    ),
    (
        "P a SELECT nothing | P b SELECT 1 | S | D S a | S | D S b | S",
        "E(42703) Z(I) E(26000) Z(I) E(26000) Z(I)",
    ),
    ("P - SELEC 1 | B - - | E - 0 | S", "E(42601) Z(I)"),
    (
        "P - DELETE FROM t WHERE a = $1 | D S - | B - - v=9 | D P - | E - 0 | S",
        "1 t(23) n 2 n C(DELETE 0) Z(I)",
    ),
    ("P - SET work_mem = 4096 | D S - | B - - | D P - | E - 0 | S", "1 t n 2 n C(SET) Z(I)"),
    (
        "P - ; | D S - | B - - | D P - | E - 0 | E - 0 | S | Q ; | Q /* nothing */",
        "1 t n 2 n I I Z(I) I Z(I) I Z(I)",
    ),
    (
        "P - SELECT 1; SELECT 2 | S | P - SELECT 1; ; | B - - | E - 0 | S",
        "E(42601) Z(I) 1 2 D(1) C(SELECT 1) Z(I)",
    ),
    (
        "Q SELECT 1; SELEC 2 | Q SELECT 1; SELECT 1 / 0; SELECT 3 | Q SELECT $1",
        "E(42601) Z(I) T(?column?/23) D(1) C(SELECT 1) E(22012) Z(I) E(42P02) Z(I)",
    ),
    (
        "Q INSERT INTO t VALUES (4); SELECT nothing | Q SELECT count(*) FROM t",
        "C(INSERT 0 1) E(42703) Z(I) T(count/20) D(3) C(SELECT 1) Z(I)",
    ),
    (
        "P a SELECT 1 | P a SELECT 2 | S | B - a | E - 0 | S",
        "1 E(42P05) Z(I) 2 D(1) C(SELECT 1) Z(I)",
    ),
    (
        "P - SELECT 1 | P a SELECT 2 | B - - | E - 0 | S | P - SELECT nothing | S | B - - | S",
        "1 1 2 D(1) C(SELECT 1) Z(I) E(42703) Z(I) E(26000) Z(I)",
    ),
    (
        "P a SELECT $1::int | B - a | S | B - a v=1,2 | S | B - a f=0,0 v=1 | S | B - a f=2 v=1 | S",
        "1 E(08P01) Z(I) E(08P01) Z(I) E(08P01) Z(I) E(22023) Z(I)",
    ),
    (
        "P a SELECT $1::int | B - a v=x | S | B - a f=1 v=12345 | S | B - a v=9999999999 | S",
        "1 E(22P02) Z(I) E(22P03) Z(I) E(22003) Z(I)",
    ),
    (
        "P a SELECT 1, 2 | B - a r=0,0,0 | S | B - a r=1,0 | D P - | S",
        "1 E(08P01) Z(I) 2 T(?column?/23/binary,?column?/23) Z(I)",
    ),
    (
        "P - SELECT $2::int | S | P - SELECT $1 | D S - | S | P - SELECT $1::int, $2 > 1.5 | D S - | S",
        "E(42P18) Z(I) 1 t(25) T(?column?/25) Z(I) 1 t(23,1700) T(int4/23,?column?/16) Z(I)",
    ),
    (
        "P - SELECT a FROM t ORDER BY a | B - - | E - 2 | E - 1 | E - 1 | E - 0 | S",
        "1 2 D(1) D(2) s D(3) s C(SELECT 0) C(SELECT 0) Z(I)",
    ),
    (
        "P - SELECT a FROM t ORDER BY a | B p - | E p 1 | S | E p 1 | S",
        "1 2 D(1) s Z(I) E(34000) Z(I)",
    ),
    (
        "Q BEGIN | P - SELECT a FROM t ORDER BY a | B p - | E p 1 | S | E p 1 | B p - | S | E p 1 | S | Q ROLLBACK | \
         E p 1 | S",
        "C(BEGIN) Z(T) 1 2 D(1) s Z(T) D(2) s E(42P03) Z(E) E(25P02) Z(E) C(ROLLBACK) Z(I) E(34000) Z(I)",
    ),
    (
        "Q BEGIN | P - SELECT 1 | B p - | P c COMMIT | B - c | E - 0 | E p 0 | S",
        "C(BEGIN) Z(T) 1 2 1 2 C(COMMIT) E(34000) Z(I)",
    ),
    (
        "P - INSERT INTO t VALUES (4) | B - - | E - 0 | E - 0 | S | Q SELECT count(*) FROM t",
        "1 2 C(INSERT 0 1) E(55000) Z(I) T(count/20) D(3) C(SELECT 1) Z(I)",
    ),
    (
        "P - INSERT INTO t VALUES (4), (5) RETURNING a | B - - | D P - | E - 1 | E - 0 | E - 0 | S",
        "1 2 T(a/23) D(4) s D(5) C(INSERT 0 1) C(INSERT 0 0) Z(I)",
    ),
    (
        "P - INSERT INTO t VALUES (4) RETURNING a | B - - | D P - | S | Q SELECT count(*) FROM t",
        "1 2 T(a/23) Z(I) T(count/20) D(3) C(SELECT 1) Z(I)",
    ),
    (
        "P - SELECT 1 / (a - a) FROM t | B - - | D P - | S | B - - | D P - | E - 0 | S",
        "1 2 T(?column?/23) Z(I) 2 T(?column?/23) E(22012) Z(I)",
    ),
    (
        "C S none | C P none | S | C X none | S | D X none | S | D P none | S | B - none | S",
        "3 3 Z(I) E(08P01) Z(I) E(08P01) Z(I) E(34000) Z(I) E(26000) Z(I)",
    ),
    (
        "P a SELECT 1 | B p a | C S a | E p 0 | C P p | E p 0 | S",
        "1 2 3 D(1) C(SELECT 1) 3 E(34000) Z(I)",
    ),
    ("H | P - SELECT 1 | H | B - - | H | E - 0 | H | S | S", "1 2 D(1) C(SELECT 1) Z(I) Z(I)"),
    (
        "P - SELECT 1 | S | Q SELECT 2 | B - - | S",
        "1 Z(I) T(?column?/23) D(2) C(SELECT 1) Z(I) E(26000) Z(I)",
    ),
    (
        "Q BEGIN | P - SELECT 1 | B - - | S | Q SELECT 2 | E - 0 | S | Q ROLLBACK",
        "C(BEGIN) Z(T) 1 2 Z(T) T(?column?/23) D(2) C(SELECT 1) Z(T) E(34000) Z(E) C(ROLLBACK) Z(I)",
    ),
    (
        "P a SELECT 1 | P b DELETE FROM t | Q BEGIN; SELECT nothing | P - SELECT 1 | S | B - a | S | D S a | S | D S \
         b | S | Q SELECT 1 | Q ; | P - COMMIT | B - - | E - 0 | S",
        "1 1 C(BEGIN) E(42703) Z(E) E(25P02) Z(E) E(25P02) Z(E) E(25P02) Z(E) t n Z(E) E(25P02) Z(E) I Z(E) 1 2 \
         C(ROLLBACK) Z(I)",
    ),
    (
        "Q COPY t FROM STDIN | d 4 | f | Q SELECT count(*) FROM t",
        "G E(57014) Z(I) T(count/20) D(3) C(SELECT 1) Z(I)",
    ),
    (
        "P - COPY t FROM STDIN | B - - | E - 0 | S | d 4 | H | c | S | Q SELECT count(*) FROM t",
        "1 2 G C(COPY 1) Z(I) T(count/20) D(4) C(SELECT 1) Z(I)",
    ),
    ("d 4 | c | f | Q SELECT 1", "T(?column?/23) D(1) C(SELECT 1) Z(I)"),
    ("F | Q SELECT 1", "E(42883) Z(I) T(?column?/23) D(1) C(SELECT 1) Z(I)"),
    (
        "Q PREPARE a (int) AS SELECT $1 + 1 AS n | Q EXECUTE a (2) | B - a v=4 | E - 0 | S | Q EXECUTE a | Q \
         DEALLOCATE a | Q EXECUTE a (2)",
        "C(PREPARE) Z(I) T(n/23) D(3) C(SELECT 1) Z(I) 2 D(5) C(SELECT 1) Z(I) E(42601) Z(I) C(DEALLOCATE) Z(I) \
         E(26000) Z(I)",
    ),
    (
        "Q BEGIN; DECLARE c CURSOR FOR SELECT a FROM t ORDER BY a | E c 1 | S | Q FETCH 1 FROM c | Q COMMIT",
        "C(BEGIN) C(DECLARE CURSOR) Z(T) D(1) s Z(T) T(a/23) D(2) C(FETCH 1) Z(T) C(COMMIT) Z(I)",
    ),
    (
        "P - SELECT 1 | B - - | E - 0 | Q SELECT 2 | S",
        "1 2 D(1) C(SELECT 1) T(?column?/23) D(2) C(SELECT 1) Z(I) Z(I)",
    ),
    (
        "P - SELECT 'a'::varchar(3), 1.5::numeric(4, 2), ARRAY[1] | D S - | S",
        "1 t T(varchar/1043/7,numeric/1700/262150,array/1007) Z(I)",
    ),
];

fn encode(message: &str) -> Vec<u8> {
    let (kind, rest) = message.split_once(' ').unwrap_or((message, ""));
    let (first, second) = rest.split_once(' ').unwrap_or((rest, ""));
    let name = |it: &str| format!("{}\0", it.trim_start_matches('-')).into_bytes();
    let list = |key| {
        let items = rest
            .split(' ')
            .find_map(|it| it.strip_prefix(key))
            .into_iter()
            .flat_map(|it| it.split(','));
        let items = items.map(|it| match key {
            "v=" => [&u32::try_from(it.len()).unwrap().to_be_bytes(), it.as_bytes()].concat(),
            _ => it.parse::<u16>().unwrap().to_be_bytes().to_vec(),
        });
        let items: Vec<_> = items.collect();
        [u16::try_from(items.len()).unwrap().to_be_bytes().to_vec(), items.concat()].concat()
    };
    let body = match kind {
        "Q" | "f" => name(rest),
        "P" => [name(first), name(second), vec![0; 2]].concat(),
        "B" => [
            name(first),
            name(second.split(' ').next().unwrap()),
            list("f="),
            list("v="),
            list("r="),
        ]
        .concat(),
        "C" | "D" => [first.into(), name(second)].concat(),
        "E" => [name(first), second.parse::<u32>().unwrap().to_be_bytes().to_vec()].concat(),
        "d" => format!("{rest}\n").into_bytes(),
        "F" => vec![0; 10],
        _ => Vec::new(),
    };
    framed(kind, &body)
}

fn framed(kind: &str, body: &[u8]) -> Vec<u8> {
    let mut message = Vec::from(kind);
    message.put_u32(u32::try_from(body.len() + 4).unwrap());
    message.put_slice(body);
    message
}

/// Returns the part of a response that is compared. For a row, that is its only value.
fn detail(kind: char, mut body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let column = |body: &mut &[u8]| {
        let name =
            str::from_utf8(body.split_off(..body.iter().position(|it| *it == 0).unwrap()).unwrap())
                .unwrap()
                .to_owned();
        body.advance(7);
        let (oid, _length, modifier, format) =
            (body.get_u32(), body.get_u16(), body.get_i32(), body.get_u16());
        let modifier = if modifier == -1 { String::new() } else { format!("/{modifier}") };
        format!("{name}/{oid}{modifier}{}", "/binary".repeat(format.into()))
    };
    match kind {
        'E' => text.split('\0').find_map(|it| it.strip_prefix('C')).unwrap().to_owned(),
        'C' | 'Z' => text.trim_end_matches('\0').to_owned(),
        'D' => text[6..].to_owned(),
        't' => {
            (0..body.get_u16()).map(|_| body.get_u32().to_string()).collect::<Vec<_>>().join(",")
        }
        'T' => (0..body.get_u16()).map(|_| column(&mut body)).collect::<Vec<_>>().join(","),
        _ => String::new(),
    }
}

/// Sends messages on a new connection, and returns the responses to all but the first.
fn responses(address: &str, messages: &str) -> String {
    let (mut stream, mut received) = (TcpStream::connect(address).unwrap(), Vec::new());
    let mut sent = framed("", b"\0\x03\0\0user\0me\0\0");
    sent.extend(messages.split(" | ").chain(["X"]).flat_map(encode));
    stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    stream.write_all(&sent).unwrap();
    stream.read_to_end(&mut received).unwrap();
    let (mut rest, mut all) = (&received[..], Vec::new());
    while !rest.is_empty() {
        let (kind, length) = (char::from(rest.get_u8()), rest.get_u32() as usize);
        let detail = detail(kind, rest.split_off(..length - 4).unwrap());
        if !matches!(kind, 'S' | 'N') {
            all.push(format!("{kind}({detail})").replace("()", ""));
        }
    }
    all.join(" ").splitn(3, "Z(I) ").nth(2).unwrap_or_default().to_owned()
}

#[test]
fn unusual_sequences_get_the_responses_of_postgresql() {
    let data = tempfile::tempdir().unwrap();
    let served = Served::start_with(DataConfig::Dir(data.path().join("data")));
    let mut program = Program::start(&served, &["--postgres", "127.0.0.1:0"]);
    let address = program.postgres();
    responses(&address, "Q CREATE TABLE t (a int PRIMARY KEY)");
    let differences = SEQUENCES.iter().filter_map(|(messages, expected)| {
        let actual = responses(
            &address,
            &format!("Q DELETE FROM t; INSERT INTO t VALUES (1), (2), (3) | {messages}"),
        );
        (actual != *expected)
            .then(|| format!("{messages}\n  expected {expected}\n  received {actual}\n"))
    });
    let differences: String = differences.collect();
    assert!(differences.is_empty(), "{differences}");
}
