// pooled.mjs URL CLIENT STYLE: see ../pools/doc.go.
import { createInterface } from 'node:readline'
import pg from 'pg'

const [url, name, style] = process.argv.slice(2)
const insert = 'INSERT INTO written (client, n, part) VALUES ($1, $2, $3) RETURNING id'

const pool = new pg.Pool({ connectionString: url, onConnect: (client) => client.query("SET app.tenant = 't0'") })
pool.on('error', () => {}) // An idle connection was lost, and the pool makes another.
pool.on('connect', (client) => client.on('error', () => {})) // The next query reports the error.

async function write(n) {
  if (style === 'statements') return pool.query(insert, [name, n, 1])
  const client = await pool.connect()
  let broken
  try {
    await client.query('BEGIN')
    for (const part of [1, 2]) await client.query(insert, [name, n, part])
    await client.query('COMMIT')
  } catch (e) {
    await client.query('ROLLBACK').catch((second) => (broken = second))
    throw e
  } finally {
    client.release(broken)
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  try {
    await (line.startsWith('write ') ? write(line.split(' ')[1]) : pool.query(line.slice('run '.length)))
    console.log('ok')
  } catch (e) {
    console.log('error', e.code ?? '-', e.message.replace(/\s+/g, ' '))
  }
}
await pool.end()
