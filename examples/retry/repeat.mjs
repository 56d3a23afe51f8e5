// For a session with quorate.keep_session = always, which stays open and gets 40001 for a lost transaction.
// client is one of node-postgres. The loop has no limit, so give it a deadline.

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
