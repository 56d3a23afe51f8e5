// node idle.mjs URL: see drivers/idle_test.go.
import { once } from 'node:events'
import pg from 'pg'

const insert = 'INSERT INTO idled VALUES ($1)'
const inconvertible = { toPostgres() { throw new Error('no text for this') } }
const ways = {
  simple: (c) => c.query('SELECT 1; SELECT 2'),
  parameters: (c) => c.query(insert, ['a']),
  named: (c) => c.query({ name: 'named', text: insert, values: ['a'] }),
  'in parts': (c) => c.query({ text: 'SELECT generate_series(1, 5)', rows: 2 }),
  'failed parse': (c) => c.query('SELEC $1', [1]).catch(() => {}),
  'failed conversion': (c) => c.query(insert, [inconvertible]).catch(() => {}),
}
const sessions = {}
for (const [name, way] of Object.entries(ways)) {
  sessions[name] = new pg.Client(process.argv[2])
  await sessions[name].connect()
  await way(sessions[name])
}
console.log('idle')
await once(process.stdin, 'data')
for (const [name, c] of Object.entries(sessions)) {
  console.error(name)
  await c.query(insert, [name])
  await c.end()
}
