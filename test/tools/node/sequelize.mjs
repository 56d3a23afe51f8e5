// node sequelize.mjs URL [doubt]: see drivers/drivers_test.go.
import { Sequelize, DataTypes } from 'sequelize'
const db = new Sequelize(process.argv[2], { logging: false, pool: { max: 1 } })

// retry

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
// end

const table = (name) => db.define(name, { driver: { type: DataTypes.TEXT, primaryKey: true }, id: { type: DataTypes.INTEGER, primaryKey: true } }, { timestamps: false, tableName: name })
const driver = 'Sequelize'
let row = 0, tries = 0, stop = false

// doubt writes rows until the error of one names the transaction.
async function doubt() {
  const Doubted = table('doubted')
  for (;;) {
    row++
    try {
      await Doubted.create({ driver, id: row })
    } catch (e) {
      if (e.original?.code === '08007') return e.original.detail
      await new Promise((resolve) => setTimeout(resolve, 200))
    }
  }
}

if (process.argv[3] === 'doubt') {
  const id = await doubt()
  console.log(row, id)
  process.exit()
}
const Driven = table('driven')
while (!stop) {
  row++
  stop = await retry(async (transaction) => {
    tries++
    await Driven.bulkCreate([{ driver, id: row }], { ignoreDuplicates: true, transaction })
    const [[found]] = await db.query('SELECT EXISTS (SELECT FROM stop)', { transaction })
    return found.exists
  })
  console.log(row, tries)
}
await db.close()
