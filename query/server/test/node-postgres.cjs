// @ts-check
// Checks with node-postgres, which sends every parameter as text without a type. Each must pass on both Pyralog and PostgreSQL.
const assert = require('node:assert/strict');
const { Client } = require('pg');

/** @param {number} port @returns {Promise<void>} */
async function main(port) {
  const client = new Client({ host: '127.0.0.1', port, user: 'ann', database: 'pyralog' });
  await client.connect();
  const noon = new Date('2026-07-01T12:00:00.123Z');
  const count = 'SELECT count(*)::int AS v FROM access WHERE';
  /** @type {[string, unknown[], unknown][]} */
  const cases = [
    [`${count} status > $1 AND ms < $2 AND ok = $3`, [99, 100.5, true], 1],
    [`${count} status = ANY($1) AND path = ANY($2)`, [[200, 500], ['/', 'it\'s "x", \\']], 2],
    [`${count} now() > $1 AND now() - $2::interval < now()`, [new Date(0), '1 day 02:00:00'], 3],
    ['SELECT path AS v FROM access ORDER BY status LIMIT $1', [1], '/'],
    ['SELECT $1::timestamptz AS v', [noon], noon],
    ['SELECT $1::bytea AS v', [Buffer.from([0, 255])], Buffer.from([0, 255])],
    ['SELECT $1::float8 AS v', [Infinity], Infinity],
    ['SELECT $1::numeric AS v', ['1.50'], '1.50'],
    ['SELECT $1::text[] AS v', [['a b', null, '"']], ['a b', null, '"']],
    ['SELECT $1::text AS v', [null], null],
  ];
  await client.query("SET TIME ZONE 'Asia/Kolkata'");
  for (const [index, [text, values, expected]] of cases.entries()) {
    for (const name of [undefined, `case${index}`, `case${index}`]) {
      assert.deepEqual((await client.query({ name, text, values })).rows, [{ v: expected }], text);
    }
  }
  await assert.rejects(client.query('SELECT * FROM missing'), { code: '42P01' });
  assert.equal((await client.query('SELECT * FROM access')).rowCount, 3);
  await client.end();
}

main(Number(process.argv[2]));
