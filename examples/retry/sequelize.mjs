// db is your instance of Sequelize. The loop has no limit, so give it a deadline.
//
// For another library, take the error's code and message from another object:
//   TypeORM:  e.driverError ?? e, and also repeat after "Query runner already released"
//   MikroORM: e, and also repeat after "Transaction query already complete"
//   Drizzle:  e.cause ?? e. On node-postgres, set the pool's two error handlers of docs/guides/connecting.md.

// retry runs work as a transaction, again if the connection is lost or the leader changes.
async function retry(work) {
  for (;;) {
    try {
      return await db.transaction(work)
    } catch (e) {
      const { code, message } = e.original ?? e
      if (!/^(08...|57P0.|25006|40001|ECONN.*)$/.test(code) && !/^Connection terminated|not queryable$/.test(message)) throw e
      await new Promise((resolve) => setTimeout(resolve, 200))
    }
  }
}
