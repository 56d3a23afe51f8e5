// node driver.mjs URL [doubt]: see drivers/drivers_test.go.
import pg from 'pg'
const pool = new pg.Pool({ connectionString: process.argv[2], max: 1 })

// retry
pool.on('error', () => {}) // an idle connection was lost: the pool makes another
pool.on('connect', (client) => client.on('error', () => {})) // one was lost between two queries: the next query says so

// retry runs work as a transaction, again if the connection is lost or the leader changes.
async function retry(work) {
  for (;;) {
    let client
    try {
      client = await pool.connect()
      await client.query('BEGIN')
      const result = await work(client)
      await client.query('COMMIT')
      client.release()
      return result
    } catch (e) {
      client?.release(e)
      if (!/^(08...|57P0.|25006|40001|ECONN.*)$/.test(e.code) && !/^Connection terminated|not queryable$/.test(e.message)) throw e
      await new Promise((resolve) => setTimeout(resolve, 200))
    }
  }
}
// end

let row = 0, tries = 0, stop = false

// doubt writes rows until the error of one names the transaction.
async function doubt() {
  for (;;) {
    row++
    try {
      await pool.query("INSERT INTO doubted VALUES ('node-postgres', $1)", [row])
    } catch (e) {
      if (e.code === '08007') return e.detail
      await new Promise((resolve) => setTimeout(resolve, 200))
    }
  }
}

if (process.argv[3] === 'doubt') {
  const id = await doubt()
  console.log(row, id)
  process.exit()
}
while (!stop) {
  row++
  stop = await retry(async (client) => {
    tries++
    await client.query("INSERT INTO driven VALUES ('node-postgres', $1) ON CONFLICT DO NOTHING", [row])
    return (await client.query({ name: 'stop', text: 'SELECT EXISTS (SELECT FROM stop)' })).rows[0].exists
  })
  console.log(row, tries)
}
await pool.end()
