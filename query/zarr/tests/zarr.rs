//! Tests of corrupt and unusual input. `query/tables/judge` compares valid stores with the Python package.

use std::collections::BTreeMap;
use std::error::Error;

use fastrand::Rng;
use pyralog_tensor::{Element, Operation, Tensor, TensorError};
use pyralog_zarr::{ARRAY_2, Layout, NODE_3, NamedArray, Node, StoreWriter, check_replaceable};

/// The output of c-blosc 1.21 for [`numbers`], with Snappy, `BloscLZ`, LZ4, zlib and zstd. The Python package is built without Snappy.
const BLOSC: [&str; 5] = [
    "02014102600200006002000070000000140000002a000000b00200003a0100002c3a010000583a010000843a010000b03a01003a4f00fe5000fe5000fe5000\
     4250002a000000b00200003a010000013a010000023a010000033a010000043a01003a4f00fe5000fe5000fe5000425000",
    "0201010260020000600200006c00000014000000280000002300000000e00303002ce006000058e006000084e0060000b0e00600e0034b010000e0c74f0184\
     84280000002300000000e003030001e006000002e006000003e006000004e00600e0034b010000e0c74f010303",
    "0201240260020000600200009900000014000000490000001f0001003a22ffff0400020600000e000206000a0a0022ffff10000f0a000f0022000228000f0a\
     00030f160003002e00020600020a000002000f0a0017042a000d0a0050000000ffff34000000420000ffff0400020600000e000206000e0a00021200001a00\
     0f0a00090020000006000002000f0a00010f0200a6500000000000",
    "0201600260020000600200005c000000140000001f00000078da6360c00f7418f1c30826fcb085193fdcc0821f320c32f70100fd1832a12100000078dadbc0\
     b201053210003a8cf86104137ed8c28c1f6e60c10f07da7d00815432a1",
    "0201940260020000000200007a00000018000000550000003900000028b52ffd6000017d01008800ffff0000ffff0000ffff0000ffff00000b001e1c05ee86\
     e23b1030070e46042f583d0e14d801c0262d605902572100000028b52ffd2060c5000062020306e00f00604c0a9e1966f85903005cf2f3f2610021",
];

const VERSION_2: &str = r#"{"zarr_format": 2, "shape": [304], "chunks": [304], "dtype": "<u2", "order": "C", "fill_value": null,
    "filters": [], "compressor": {"id": "blosc"}}"#;

const VERSION_3: &str = r#"{"zarr_format": 3, "node_type": "array", "shape": [5, 4], "data_type": "float32", "fill_value": "0x7fc00001",
    "chunk_grid": {"name": "regular", "configuration": {"chunk_shape": [4, 2]}}, "chunk_key_encoding": "default",
    "attributes": {"a": NaN, "b": "\\\" NaN", "c": [-Infinity, 1.10]},
    "codecs": [{"name": "sharding_indexed", "configuration": {"chunk_shape": [2, 1], "index_codecs": ["bytes"],
        "codecs": [{"name": "transpose", "configuration": {"order": [1, 0]}}, "bytes",
            {"name": "numcodecs.shuffle", "configuration": {"elementsize": 4}}]}}]}"#;

fn numbers() -> Vec<u8> {
    (0..304_u16).flat_map(|it| (it / 16 % 5 * 300).to_le_bytes()).collect()
}

fn from_hex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).expect("it is hexadecimal"))
        .collect()
}

fn layout(file: &str, document: &[u8]) -> Result<Layout, TensorError> {
    match Node::parse(file, document, None)? {
        Node::Array(array) => array.layout,
        Node::Group => panic!("expected an array"),
    }
}

#[test]
fn blosc_is_decoded_with_every_compressor_and_rejected_if_truncated() {
    let layout = layout(ARRAY_2, VERSION_2.as_bytes()).unwrap();
    for bytes in BLOSC.map(from_hex) {
        assert_eq!(layout.decode(bytes.clone()).unwrap(), numbers());
        assert!((0..bytes.len()).all(|len| layout.decode(bytes[..len].to_vec()).is_err()));
    }
}

#[test]
fn corrupt_blosc_data_gives_an_error_or_a_whole_chunk() {
    let (layout, mut rng, mut decoded) =
        (layout(ARRAY_2, VERSION_2.as_bytes()).unwrap(), Rng::with_seed(1), 0);
    for valid in BLOSC.map(from_hex) {
        for _ in 0..2000 {
            let mut bytes = valid.clone();
            for _ in 0..rng.usize(1..4) {
                let end = if rng.bool() { 24 } else { bytes.len() };
                bytes[rng.usize(..end)] = [0, 1, 255, rng.u8(..)][rng.usize(..4)];
            }
            if let Ok(chunk) = layout.decode(bytes) {
                assert_eq!(chunk.len(), numbers().len());
                decoded += 1;
            }
        }
    }
    assert!((100..9000).contains(&decoded), "{decoded}");
}

#[test]
fn corrupt_metadata_gives_an_error_or_a_usable_layout() {
    let words = [
        "0",
        "1",
        "3",
        "-1",
        "1e99",
        "1152921504606846976",
        "18446744073709551615",
        "null",
        "[]",
        "{}",
        "\"F\"",
        "\">f8\"",
        "\"|b1\"",
        "\"bytes\"",
        "\"crc32c\"",
        "\"lz4\"",
        "\"packbits\"",
        "\"zlib\"",
        "\"v2\"",
        r#"[{"id":"delta","dtype":"i8","astype":"f2"}]"#,
    ];
    let (mut rng, mut usable) = (Rng::with_seed(2), 0);
    for (file, valid) in [(ARRAY_2, VERSION_2), (NODE_3, VERSION_3)] {
        let valid = valid.replace("[]", "null");
        for _ in 0..2500 {
            let mut pieces: Vec<_> =
                valid.split_inclusive([',', ':', '[', ']', '{', '}']).map(str::to_owned).collect();
            for _ in 0..rng.usize(1..3) {
                let at = rng.usize(..pieces.len());
                pieces[at] = format!(
                    "{}{}",
                    words[rng.usize(..words.len())],
                    &pieces[at][pieces[at].len() - 1..]
                );
            }
            let Ok(layout) = layout(file, pieces.concat().as_bytes()) else { continue };
            let slice = layout.slice("x::x", &[-3, 2]).ok().filter(|it| it.bytes() < 1 << 16);
            let Some(slice) = slice else { continue };
            let mut elements = slice.filled();
            for part in slice.parts() {
                assert!(!layout.locate(&part).0.is_empty());
                let bytes: Vec<_> =
                    (0..[0, 8, 64, 608][rng.usize(..4)]).map(|_| rng.u8(..)).collect();
                layout.decode_index(bytes.clone(), 1000).ok();
                layout
                    .decode(bytes)
                    .into_iter()
                    .for_each(|chunk| slice.copy(&part, &chunk, &mut elements));
            }
            usable += usize::from(slice.tensor(elements).is_ok());
        }
    }
    assert!(usable > 100, "{usable}");
}

#[test]
fn attributes_and_fill_values_keep_their_digits_and_bits() {
    let Ok(Node::Array(array)) = Node::parse(NODE_3, VERSION_3.as_bytes(), None) else {
        panic!("expected an array")
    };
    assert_eq!(array.attributes, r#"{"a":"NaN","b":"\\\" NaN","c":["-Infinity",1.10]}"#);
    assert_eq!(
        array.layout.unwrap().slice("x,x", &[0, 0]).unwrap().filled(),
        0x7fc0_0001_u32.to_le_bytes()
    );
}

#[test]
fn an_error_in_the_metadata_names_its_cause() {
    for (old, new, expected) in [
        ("float32", "complex64", "data type `complex64` is not supported"),
        ("regular", "rectilinear", "chunk grid `rectilinear`"),
        ("\"attributes\"", "\"other\"", "extension `other`"),
        ("numcodecs.shuffle", "numcodecs.pickle", "codec `pickle`"),
        ("[2, 1]", "[3, 1]", "not a multiple"),
        ("[4, 2]", "[4, 0]", "`chunk_shape` cannot be [4,0]"),
        ("[4, 2]", "[4, 2000000000]", "can have 1073741824 bytes"),
        ("[1, 0]", "[1, 1]", "`order` cannot be [1,1]"),
        ("0x7fc00001", "0x7fc", "`fill_value` cannot be"),
        ("[5, 4]", "[5 5, 4]", "not a JSON object"),
    ] {
        let error = layout(NODE_3, VERSION_3.replace(old, new).as_bytes()).unwrap_err();
        assert!(error.message.contains(expected), "{error}");
    }
}

#[test]
fn a_slice_of_a_written_array_equals_that_of_the_tensor() {
    let tensor = Tensor::new(
        Element::U16,
        vec![4, 19, 4],
        (0..304_u16).flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
    )
    .unwrap();
    let mut rng = Rng::with_seed(3);
    for _ in 0..100 {
        let (mut writer, mut files) = (StoreWriter::default(), BTreeMap::new());
        writer
            .set("chunks", &format!("{},{},{}", rng.u8(1..5), rng.u8(1..21), rng.u8(1..5)))
            .unwrap();
        writer.set("compression", "uncompressed").unwrap();
        let array =
            NamedArray { name: "", tensor: tensor.clone(), dimensions: None, attributes: None };
        let write = |path, bytes| {
            files.insert(path, bytes);
            Ok::<_, Box<dyn Error>>(())
        };
        writer.add(array, write).unwrap();
        let (pattern, steps) = ("x:,x:x:x,+,::x", [-7, -2, -1, 1, 2, 3, 30]);
        let integers = [
            rng.i64(-5..5),
            rng.i64(-22..22),
            rng.i64(-22..22),
            steps[rng.usize(..7)],
            steps[rng.usize(..7)],
        ];
        let layout = layout(NODE_3, &files[NODE_3]).unwrap();
        let slice = layout.slice(pattern, &integers).unwrap();
        let mut elements = slice.filled();
        for part in slice.parts() {
            // Removing the file proves that no chunk is visited twice.
            slice.copy(
                &part,
                &layout.decode(files.remove(&layout.locate(&part).0).unwrap()).unwrap(),
                &mut elements,
            );
        }
        let expected = Operation::Subscript(pattern.into()).apply(
            std::slice::from_ref(&tensor),
            &integers,
            |_| Ok::<_, TensorError>(()),
        );
        assert_eq!(slice.tensor(elements), expected);
    }
}

#[test]
fn only_a_store_without_other_files_is_replaceable() {
    for (paths, is_replaceable) in [
        (&[][..], true),
        (&["zarr.json", "a/zarr.json", "a/c/0/1", "b/c", "d/c.1.2"], true),
        (&[".zgroup", ".zmetadata", "a/.zarray", "a/0.1"], true),
        (&["a/zarr.json"], false),
        (&["2024", "2025"], false),
        (&["zarr.json", "a/notes.txt"], false),
    ] {
        assert_eq!(check_replaceable(paths).is_ok(), is_replaceable, "{paths:?}");
    }
}
