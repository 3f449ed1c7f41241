// Adapts the columns that Arrow's JavaScript library would read incorrectly.
import { Data, DataType, makeData, RecordBatch, Schema, Struct, Utf8 } from "apache-arrow";
import type { Decimal, Field } from "apache-arrow";

/** Gives a repeated name the first free suffix of `_1`, `_2` and so on. Arrow merges fields of the same name. */
export function renameDuplicates(fields: Field<DataType>[]): void {
  const original = new Set(fields.map(({ name }) => name));
  const used = new Set<string>();
  for (const [index, field] of fields.entries()) {
    let name = field.name;
    for (let suffix = 1; used.has(name) || (suffix > 1 && original.has(name)); suffix++) {
      name = `${field.name}_${suffix}`;
    }
    used.add(name);
    fields[index] = field.clone({ name });
    renameDuplicates(childFields(field.type));
  }
}

/** Replaces decimals at any depth with exact strings. Arrow returns a decimal without its scale. */
export function withDecimalStrings(batch: RecordBatch): RecordBatch {
  const { type, length, children } = convert(batch.data.type, batch.data);
  const fields = childFields(type);
  const data = makeData({ type: new Struct(fields), length, children });
  return new RecordBatch(new Schema(fields, batch.schema.metadata), data, batch.metadata);
}

/** `data` is missing for the children of a nested column in an empty result. */
function convert(type: DataType, data: Data = makeData({ type })): Data {
  if (DataType.isDecimal(type)) return formatDecimals(type, data);
  const fields = childFields(type);
  if (fields.length === 0) return data;
  const children = fields.map((field, index) => convert(field.type, data.children[index]));
  // Each nested type has another constructor, so this copies the type instead.
  const converted = Object.assign(Object.create(Object.getPrototypeOf(type) as object) as DataType, type, {
    children: fields.map((field, index) => field.clone({ type: children[index].type })),
  });
  return new Data(converted, data.offset, data.length, data.nullCount, data, children);
}

function formatDecimals(type: Decimal, source: Data): Data<Utf8> {
  const { stride, length, nullCount, nullBitmap } = source;
  const values = source.values as Uint32Array;
  const valueOffsets = new Int32Array(length + 1);
  let text = "";
  for (let row = 0; row < length; row++) {
    let bits = 0n;
    for (let word = stride - 1; word >= 0; word--) bits = (bits << 32n) | BigInt(values[row * stride + word]);
    const unscaled = BigInt.asIntN(type.bitWidth, bits) * 10n ** BigInt(Math.max(-type.scale, 0));
    const digits = String(unscaled < 0n ? -unscaled : unscaled).padStart(type.scale + 1, "0");
    if (unscaled < 0n) text += "-";
    text += type.scale > 0 ? `${digits.slice(0, -type.scale)}.${digits.slice(-type.scale)}` : digits;
    valueOffsets[row + 1] = text.length;
  }
  const data = new TextEncoder().encode(text);
  return makeData({ type: new Utf8(), length, nullCount, nullBitmap, valueOffsets, data });
}

function childFields(type: DataType): Field<DataType>[] {
  return (type.children as Field<DataType>[] | null) ?? [];
}
