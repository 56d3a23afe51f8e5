// node kept.mjs URL: see drivers/kept_test.go.
import pg from 'pg'

// retry
async function repeat(client, work) {
  for (;;) {
    try {
      await client.query('BEGIN')
      const result = await work(client)
      await client.query('COMMIT')
      return result
    } catch (e) {
      await client.query('ROLLBACK').catch(() => {}) // It fails if the session has ended.
      if (e.code !== '40001') throw e
    }
  }
}
// end

const client = new pg.Client({ connectionString: process.argv[2] })
await client.connect()
let row = 0, tries = 0, stop = false
while (!stop) {
  row++
  stop = await repeat(client, async (client) => {
    tries++
    await client.query("INSERT INTO unkeyed VALUES ('node-postgres', $1)", [row])
    return (await client.query({ name: 'stop', text: 'SELECT EXISTS (SELECT FROM stop)' })).rows[0].exists
  })
  console.log(row, tries)
}
await client.end()
