// node pgwire.mjs URL DIRECTORY: see doc.go. It prints a transaction at its commit, and acknowledges every position.
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { pgconnect } from "pgwire";

const [url, directory] = process.argv.slice(2);
const [position, interrupted] = [`${directory}/position`, `${directory}/interrupted`];
const print = (text) => new Promise((written) => process.stdout.write(text, written));

const pg = await pgconnect({ replication: "database" }, url.split("?")[0]);
if (!existsSync(position)) {
  await pg.query("CREATE_REPLICATION_SLOT pgwire LOGICAL pgoutput NOEXPORT_SNAPSHOT");
  writeFileSync(position, "0/0");
  await print("ready\n");
}
const stream = pg.logicalReplication({
  slot: "pgwire",
  startLsn: readFileSync(position, "utf8"),
  options: { proto_version: 1, publication_names: "shop" },
  ackInterval: 100,
});
let rows = "";
for await (const { lastLsn, messages } of stream.pgoutputDecode()) {
  for (const message of messages) {
    if (message.tag === "insert") {
      const line = `${message.after.client} ${message.after.number}\n`;
      rows += line;
      if (line === "63 30000\n" && !existsSync(interrupted)) {
        writeFileSync(interrupted, "");
        await print("interrupted\n");
        process.exit();
      }
    } else if (message.tag === "commit") {
      await print(rows);
      writeFileSync(position, message.lsn);
      rows = "";
    }
  }
  stream.ack(lastLsn);
}
await pg.end();
