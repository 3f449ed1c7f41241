// A small database, resolvers that compute each field from its rows, and a generator of queries.

/**
 * @typedef {Record<string, any>} Row
 * @typedef {{ table: string, isList: boolean, joins: (from: Row, to: Row, rows: Record<string, Row[]>) => boolean }} Relation
 */

/** The tables have nulls, ties, rows without children, repeated junction rows and a composite key. */
export const SQL = `
  CREATE TABLE users (id INT PRIMARY KEY, name TEXT, age INT, boss_id INT REFERENCES users);
  CREATE TABLE orders (id INT PRIMARY KEY, user_id INT REFERENCES users, total INT);
  CREATE TABLE products (name TEXT PRIMARY KEY, price INT NOT NULL);
  CREATE TABLE items (order_id INT REFERENCES orders, line INT, product_id TEXT REFERENCES products, PRIMARY KEY (order_id, line));
  CREATE TABLE notes (id BIGSERIAL PRIMARY KEY, body TEXT, doc JSON);
  CREATE CHANGEFEED FOR notes;
  INSERT INTO users SELECT n, nullif('p' || n * 7 % 5, 'p0'), nullif(n * 5 % 7, 3), nullif(n / 3, 0) FROM generate_series(1, 9) AS s (n);
  INSERT INTO orders SELECT n, nullif(n * n % 7, 0), nullif(n * 3 % 5, 4) FROM generate_series(1, 14) AS s (n);
  INSERT INTO products SELECT 'p' || n, n * 3 % 4 FROM generate_series(1, 5) AS s (n);
  INSERT INTO items SELECT n, line, nullif('p' || (n + line * line) % 5, 'p0')
    FROM generate_series(1, 14) AS s (n) JOIN generate_series(1, 4) AS l (line) ON line <= n % 5`;

/** @type {(order: Row, product: Row, rows: Record<string, Row[]>) => boolean} */
const isOrdered = (order, product, { items }) => items.some((it) => it.order_id === order.id && it.product_id === product.name);

/** @type {(table: string, isList: boolean, own: string, other: string) => Relation} */
const equal = (table, isList, own, other) => ({ table, isList, joins: (from, to) => from[own] !== null && from[own] === to[other] });

/** @type {Record<string, { key: string[], columns: string[], relations: Record<string, Relation> }>} */
export const TABLES = {
  users: {
    key: ["id"],
    columns: ["id", "name", "age", "boss_id"],
    relations: { boss: equal("users", false, "boss_id", "id"), usersByBossId: equal("users", true, "id", "boss_id"), orders: equal("orders", true, "id", "user_id") },
  },
  orders: {
    key: ["id"],
    columns: ["id", "user_id", "total"],
    relations: { user: equal("users", false, "user_id", "id"), items: equal("items", true, "id", "order_id"), products: { table: "products", isList: true, joins: isOrdered } },
  },
  products: {
    key: ["name"],
    columns: ["name", "price"],
    relations: { items: equal("items", true, "name", "product_id"), orders: { table: "orders", isList: true, joins: (a, b, rows) => isOrdered(b, a, rows) } },
  },
  items: {
    key: ["order_id", "line"],
    columns: ["order_id", "line", "product_id"],
    relations: { order: equal("orders", false, "order_id", "id"), product: equal("products", false, "product_id", "name") },
  },
};

const isText = (/** @type {string} */ column) => column === "name" || column === "product_id";

/** @type {Record<string, (value: any, operand: any) => boolean>} */
const OPERATORS = { eq: (a, b) => a === b, ne: (a, b) => a !== b, gt: (a, b) => a > b, gte: (a, b) => a >= b, lt: (a, b) => a < b, lte: (a, b) => a <= b, in: (a, b) => b.includes(a) };

/** Orders values with null last. @type {(a: any, b: any) => number} */
const compare = (a, b) => (a === b ? 0 : a === null || (b !== null && a > b) ? 1 : -1);

/** Computes the fields that the reference implementation requests. */
export class Model {
  /** @param {Record<string, Row[]>} rows */
  constructor(rows) {
    this.rows = rows;
  }

  root() {
    return Object.assign({}, ...Object.entries(TABLES).map(([table, { key }]) => ({
      ...this.lists(table, table, this.rows[table]),
      [`${table}ByKey`]: (/** @type {Row} */ args) => this.object(table, this.rows[table].find((row) => key.every((it) => row[it] === args[it]))),
    })));
  }

  /** @param {string} table @param {Row | undefined} row @returns {Row | undefined} */
  object(table, row) {
    return row && Object.assign({}, row, ...Object.entries(TABLES[table].relations).map(([name, relation]) =>
      relation.isList ? this.lists(name, relation.table, this.related(relation, row)) : { [name]: () => this.object(relation.table, this.related(relation, row)[0]) }));
  }

  /** @param {Relation} relation @param {Row} row */
  related({ table, joins }, row) {
    return this.rows[table].filter((it) => joins(row, it, this.rows));
  }

  /** Returns the three fields of a list of rows. @param {string} name @param {string} table @param {Row[]} all */
  lists(name, table, all) {
    const select = (/** @type {Row} */ { where = {}, orderBy = [] }) => {
      const keys = [...orderBy, ...TABLES[table].key.map((field) => ({ field }))];
      return all.filter((row) => this.test(table, row, where) === 1)
        .toSorted((a, b) => keys.reduce((found, { field, direction }) => found || compare(a[field], b[field]) * (direction === "DESC" ? -1 : 1), 0));
    };
    return {
      [name]: (/** @type {Row} */ args) => select(args).slice(args.offset).slice(0, args.limit).map((row) => this.object(table, row)),
      [`${name}Connection`]: (/** @type {Row} */ args) => {
        const rows = select(args);
        const nodes = rows.slice(Math.max(0, rows.length - (args.last ?? Infinity)), args.first).map((row) => this.object(table, row));
        const pageInfo = { hasNextPage: rows.length > args.first, hasPreviousPage: rows.length > args.last };
        return { nodes, edges: nodes.map((node) => ({ node })), pageInfo, totalCount: rows.length };
      },
      [`${name}Aggregate`]: (/** @type {Row} */ args) => {
        const rows = select(args);
        const fold = (/** @type {(values: any[]) => any} */ combine) => Object.fromEntries(TABLES[table].columns.map((column) => {
          const values = rows.map((row) => row[column]).filter((it) => it !== null).toSorted(compare);
          return [column, values.length > 0 ? combine(values) : null];
        }));
        return { count: rows.length, min: fold((it) => it[0]), max: fold((it) => it.at(-1)), sum: fold((it) => String(it.reduce((a, b) => a + b))) };
      },
    };
  }

  /** Evaluates a filter in SQL's logic, where 0.5 is unknown. @param {string} table @param {Row} row @param {Row} filter @returns {number} */
  test(table, row, filter) {
    const nested = (/** @type {Row} */ it) => this.test(table, row, it);
    return Math.min(1, ...Object.entries(filter).flatMap(([name, value]) => {
      const relation = TABLES[table].relations[name];
      if (name === "and") return value.map(nested);
      if (name === "or") return Math.max(0, ...value.map(nested));
      if (name === "not") return 1 - nested(value);
      if (relation) return Number(this.related(relation, row).some((it) => this.test(relation.table, it, value) === 1));
      return Object.entries(value).map(([operator, operand]) =>
        operator === "isNull" ? Number((row[name] === null) === operand) : row[name] === null ? 0.5 : Number(OPERATORS[operator](row[name], operand)));
    }));
  }
}

/** Generates queries. The same seed gives the same ones. */
export class Generator {
  aliases = 0;
  /** The number of fields that may still read rows in the current query. */
  room = 0;

  /** @param {number} seed */
  constructor(seed) {
    this.state = seed;
  }

  /** @param {number} end */
  below(end) {
    this.state = (Math.imul(this.state, 1664525) + 1013904223) >>> 0;
    return Math.floor((this.state / 2 ** 32) * end);
  }

  /** @template T @param {T[]} choices */
  pick(choices) {
    return choices[this.below(choices.length)];
  }

  /** @param {number} most @param {() => string} item */
  some(most, item) {
    return Array.from({ length: 1 + this.below(most) }, item).join(" ");
  }

  /** @param {() => string} part */
  maybe(part) {
    return this.below(3) === 0 ? part() : "";
  }

  query() {
    this.room = 5;
    return `{ ${this.some(2, () => {
      const table = this.pick(Object.keys(TABLES));
      const key = TABLES[table].key.map((it) => `${it}: ${this.value(it)}`);
      return this.below(5) === 0 ? `a${this.aliases++}: ${table}ByKey(${key}) ${this.fields(table)}` : this.list(table, table);
    })} }`;
  }

  /** @param {string} column */
  value(column) {
    return isText(column) ? `"p${this.below(6)}"` : this.below(6);
  }

  /** @param {string} table @param {number} depth @returns {string} */
  filter(table, depth = 0) {
    const { columns, relations } = TABLES[table];
    const [column, relation, nested] = [this.pick(columns), this.pick(Object.keys(relations)), () => this.filter(table, depth + 1)];
    switch (this.below(depth < 2 ? 9 : 5)) {
      case 0: return `{${column}: {isNull: ${this.below(4) === 0}}}`;
      case 1: return `{${column}: {in: [${this.some(4, () => String(this.value(column)))}]}}`;
      case 5: return `{not: ${nested()}}`;
      case 6: return `{${this.pick(["and", "or", "or"])}: [${this.some(2, nested)}]}`;
      case 7: case 8: return `{${relation}: ${this.filter(relations[relation].table, depth + 1)}}`;
      default: return `{${column}: {${this.pick(["eq", "ne", "ne", "gt", "gte", "lt", "lte"])}: ${this.value(column)}}}`;
    }
  }

  /** @param {string} name @param {string} table */
  list(name, table) {
    const { columns } = TABLES[table];
    const where = this.maybe(() => `where: ${this.filter(table)}`);
    const order = this.maybe(() => `orderBy: [${this.some(2, () => `{field: ${this.pick(columns)} direction: ${this.pick(["ASC", "DESC"])}}`)}]`);
    const number = (/** @type {string} */ argument) => this.maybe(() => `${argument}: ${this.below(4)}`);
    const field = (/** @type {string} */ suffix, /** @type {string[]} */ ...args) =>
      `a${this.aliases++}: ${name}${suffix}${args.join("") && `(${args.join(" ")})`}`;
    switch (this.below(5)) {
      case 0: return `${field("Aggregate", where)} { ${this.some(3, () => this.pick(["count", `min { ${this.pick(columns)} }`,
        `max { ${this.pick(columns)} }`, `sum { ${this.pick(columns.filter((it) => !isText(it)))} }`]))} }`;
      case 1: return `${field("Connection", where, order, `${this.pick(["first", "last"])}: ${this.below(4)}`)} { ${this.some(3, () => this.pick([
        () => "totalCount", () => "pageInfo { hasNextPage hasPreviousPage }", () => `nodes ${this.fields(table)}`, () => `edges { node ${this.fields(table)} }`])())} }`;
      default: return `${field("", where, order, number("limit"), number("offset"))} ${this.fields(table)}`;
    }
  }

  /** @param {string} table @returns {string} */
  fields(table) {
    const { columns, relations } = TABLES[table];
    return `{ ${this.some(4, () => {
      const [name, { isList, table: target }] = this.pick(Object.entries(relations));
      if (this.below(2) === 0 && this.room-- > 0) return isList ? this.list(name, target) : `${name} ${this.fields(target)}`;
      const column = this.pick([...columns, "__typename"]);
      return this.pick([column, column, `... { ${column} }`, `${column} @skip(if: ${this.below(2) === 0})`]);
    })} }`;
  }
}
