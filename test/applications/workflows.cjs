// Keeps eight durable workflows of DBOS running, with its default settings, until SIGTERM. The argument is the database's URL.
const { DBOS } = require('@dbos-inc/dbos-sdk')

const count = DBOS.registerWorkflow(async () => {
  let sum = 0
  for (const n of [1, 2, 3]) sum += await DBOS.runStep(async () => n, { name: 'add' })
  return sum
}, { name: 'count' })

let running = true
process.once('SIGTERM', () => { running = false })

async function work() {
  while (running) {
    await count().catch((e) => console.error('a workflow has failed:', e.code, e.message))
    await new Promise((resolve) => setTimeout(resolve, 100 * Math.random()))
  }
}

DBOS.setConfig({ name: 'counter', systemDatabaseUrl: process.argv[2], runAdminServer: false })
DBOS.launch().then(() => Promise.all(Array.from({ length: 8 }, work))).then(() => process.exit(0))
