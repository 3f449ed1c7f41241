//! The stored format, type names and malformed input. `query/tables/judge` compares results with pgvector and `NumPy`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use pyralog_tensor::vector::{self, VectorFunction};
use pyralog_tensor::{Element, Operation, Result, Tensor, TensorError, TensorType, safetensors};

fn named(name: &str) -> TensorType {
    TensorType::parse(name).unwrap().unwrap()
}

fn value(text: &str, name: &str) -> Tensor<'static> {
    Tensor::parse(text, named(name)).unwrap()
}

fn read(file: &[u8]) -> Result<Vec<String>> {
    let size = file.len() as u64;
    let header = safetensors::header_range(&file[..file.len().min(8)], size)?;
    let entries = safetensors::entries(&file[8..header.end.try_into().unwrap()], size)?;
    Ok(entries.into_iter().map(|(name, entry)| format!("{name} {:?}", entry.range())).collect())
}

#[test]
fn the_format_is_stable() {
    let (tensor, mut bytes) = (value("[[1],[-2]]", "tensor<i16>"), Vec::new());
    tensor.encode(&mut bytes);
    assert_eq!(bytes, [6, 2, 2, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0xfe, 0xff]);
    assert_eq!(Tensor::decode(&bytes), Ok(tensor));
    assert!((0..bytes.len()).all(|len| Tensor::decode(&bytes[..len]).is_err()));
    let names = "bool u8 u16 u32 u64 i8 i16 i32 i64 f16 bf16 f32 f64".split(' ');
    assert!(names.map(|it| Element::named(it).unwrap() as u8).eq(0..13));
}

#[test]
fn a_type_is_parsed_from_its_name() {
    let names = "vector;vector(3);halfvec(2);vector(4, i8);vector(i8);tensor;tensor<u8>;tensor<f32>[];tensor<any>[?,2]";
    for name in names.split(';') {
        assert_eq!(named(name).to_string(), name);
    }
    assert_eq!(named("tensor(f32, axes, 3, any)"), named("tensor<f32>[3,?]"));
    for name in
        ["vector(0)", "vector(16001)", "vector(3, f64)", "tensor<f8>", "tensor<u8>[9999,9999]"]
    {
        assert!(TensorType::parse(name).unwrap().is_err(), "{name}");
    }
}

#[test]
fn malformed_text_is_rejected() {
    let deep = "[".repeat(100_000);
    for (code, texts) in [
        ("22P02", &["", "[", "[1", "[1,]", "[,1]", "[1 2]", "[1]]", "[null]", "[[1][2]]"][..]),
        ("22000", &["[[1],2]", "[1,[2]]", "[[1],[2,3]]", "[[],1]", "[[],[[]]]", "[1,[]]", "[0.5]"]),
        ("22003", &["[128]", "[1e400]"]),
        ("54000", &[&deep]),
    ] {
        for text in texts {
            assert_eq!(Tensor::parse(text, named("tensor<i8>")).unwrap_err().code, code, "{text}");
        }
    }
}

#[test]
fn keys_sort_like_numbers_of_any_type() {
    let key = |(text, name)| {
        let mut key = Vec::new();
        value(text, name).push_key(&mut key);
        key
    };
    let ascending = [
        "-inf",
        "-9007199254740993",
        "-9007199254740992",
        "-0.5",
        "0",
        "9007199254740993",
        "1e300",
        "nan",
    ];
    assert!(ascending.map(|it| key((it, "tensor"))).is_sorted_by(|a, b| a < b));
    assert_eq!(key(("[-0.0,2,-nan]", "tensor<f16>")), key(("[0,2,nan]", "tensor<f64>")));
    assert_eq!(key(("9007199254740992", "tensor<u64>")), key(("9007199254740992", "tensor<f32>")));
}

#[test]
fn a_kernel_includes_the_elements_after_the_last_full_block() {
    for count in 1..50_u32 {
        let text = format!("{:?}", (1..=count).collect::<Vec<_>>());
        let vectors = [value(&text, "vector"), value(&text, "vector(i8)")];
        let found = VectorFunction::InnerProduct.apply(&vectors, &[], TensorType::ANY).unwrap();
        assert_eq!(found.to_string(), (count * (count + 1) * (2 * count + 1) / 6).to_string());
    }
}

#[test]
fn the_binary_format_of_a_vector_is_checked() {
    let mut bytes = Vec::new();
    vector::push_binary(&value("[1,-2]", "halfvec"), &mut bytes);
    assert_eq!(bytes, [0, 2, 0, 0, 0x3c, 0, 0xc0, 0]);
    assert_eq!(vector::from_binary(&bytes, Element::F16), Ok(value("[1,-2]", "halfvec")));
    assert_eq!(vector::from_binary(&bytes, Element::F32).unwrap_err().code, "22P03");
    assert_eq!(
        vector::from_binary(&[0, 1, 0, 0, 0x7e, 0], Element::F16).unwrap_err().code,
        "22000"
    );
}

#[test]
fn a_large_product_fails_before_it_is_computed() {
    let matrix = Tensor::new(Element::U8, vec![1025, 1025], vec![0; 1025 * 1025]).unwrap();
    let result =
        Operation::Product.apply(&[matrix.clone(), matrix], &[], |_| Ok::<_, TensorError>(()));
    assert_eq!(result.unwrap_err().code, "54000");
}

#[test]
fn every_truncation_and_inconsistency_of_a_file_is_detected() {
    let mut tensors = [("a", value("[1,2,3]", "tensor<u8>")), ("b", value("1", "tensor<f32>"))];
    let mut file = safetensors::header(&mut tensors).unwrap();
    file.extend(tensors.iter().flat_map(|it| it.1.data()));
    assert_eq!(read(&file).unwrap(), ["b 120..124", "a 124..127"]);
    assert!((0..file.len()).all(|len| read(&file[..len]).unwrap_err().code == "22P04"));
    assert!(read(&[&file[..], &[0]].concat()).is_err());
    for (from, to) in
        [("\"b\"", "\"a\""), ("[4,7]", "[3,6]"), ("[4,7]", "[4,0]"), ("[3]", "[2]"), ("F32", "F31")]
    {
        let header = str::from_utf8(&file[8..120]).unwrap().replace(from, to);
        assert!(read(&[&file[..8], header.as_bytes(), &file[120..]].concat()).is_err(), "{to}");
    }
    for (at, byte) in (0..120).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
        drop(read(&[&file[..at], &[byte], &file[at + 1..]].concat())); // It must not panic.
    }
}
