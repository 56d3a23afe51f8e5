// java Connector.java URL: see doc.go. It asks what Debezium's connector asks, in that order, and resumes as that does:
// it passes each row on at once, and after a restart skips what precedes the last LSN that it has passed on.
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.sql.*;
import java.util.*;
import java.util.concurrent.TimeUnit;
import org.postgresql.PGConnection;
import org.postgresql.replication.*;

class Connector {
    // It restarts once at this row of a transaction, which is beyond the places of one slot of the log.
    static final int RESTART_AT = 66_000;

    static String url;
    static long lastChange, lastCommit;
    static boolean restarted;

    static Connection replication() throws SQLException {
        return DriverManager.getConnection(url + "&replication=database&preferQueryMode=simple&assumeMinServerVersion=9.4");
    }

    static String ask(Connection c, String sql, String column) throws SQLException {
        try (Statement s = c.createStatement(); ResultSet r = s.executeQuery(sql)) {
            return r.next() ? r.getString(column) : null;
        }
    }

    static void require(boolean holds, String what) {
        if (!holds) throw new IllegalStateException(what);
    }

    static long lsn(String text) { return LogSequenceNumber.valueOf(text).asLong(); }

    static String slot(Connection c, String column) throws SQLException {
        String sql = "select * from pg_replication_slots where slot_name = ? and database = ? and plugin = ?";
        try (PreparedStatement s = c.prepareStatement(sql)) {
            s.setString(1, "jdbc");
            s.setString(2, c.getCatalog());
            s.setString(3, "pgoutput");
            ResultSet r = s.executeQuery();
            return r.next() ? r.getString(column) : null;
        }
    }

    static void snapshot() throws SQLException {
        try (Connection sql = DriverManager.getConnection(url); Connection stream = replication()) {
            require(ask(sql, "SHOW wal_level", "wal_level").equals("logical"), "wal_level");
            require(slot(sql, "slot_name") == null, "the slot exists already");
            stream.setAutoCommit(false);
            require(ask(stream, "select pg_is_in_recovery()", "pg_is_in_recovery").equals("f"), "in recovery");
            require(ask(stream, "SELECT puballtables FROM pg_publication WHERE pubname = 'shop'", "puballtables").equals("t"), "the publication");
            require(ask(stream, "SELECT tablename FROM pg_publication_tables WHERE pubname = 'shop' AND schemaname <> 'public'", "tablename") == null, "strange tables");
            stream.commit();
            stream.setAutoCommit(true);
            Statement create = stream.createStatement();
            create.setQueryTimeout(90);
            create.execute("CREATE_REPLICATION_SLOT \"jdbc\"  LOGICAL pgoutput ");
            ResultSet created = create.getResultSet();
            created.next();
            lastChange = lastCommit = lsn(created.getString("consistent_point"));
            System.out.println("ready");

            sql.setAutoCommit(false);
            sql.createStatement().execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '" + created.getString("snapshot_name") + "';");
            ask(sql, "select (case pg_is_in_recovery() when 't' then 0 else txid_current() end) AS pg_current_txid", "pg_current_txid");
            String current = "select (case pg_is_in_recovery() when 't' then pg_last_wal_receive_lsn() else pg_current_wal_lsn() end) AS lsn";
            require(lsn(ask(sql, current, "lsn")) >= lastCommit, "pg_current_wal_lsn() is behind the slot");
            ResultSet rows = sql.createStatement().executeQuery("SELECT client, number FROM appended");
            while (rows.next()) System.out.println(rows.getInt(1) + " " + rows.getInt(2));
            sql.commit();
        }
    }

    static String string(ByteBuffer b) {
        StringBuilder s = new StringBuilder();
        for (byte c; (c = b.get()) != 0; ) s.append((char) c);
        return s.toString();
    }

    static String value(ByteBuffer b) {
        require(b.get() == 't', "a value that is no text");
        byte[] text = new byte[b.getInt()];
        b.get(text);
        return new String(text, StandardCharsets.UTF_8);
    }

    static void stream() throws SQLException {
        try (Connection sql = DriverManager.getConnection(url); Connection c = replication()) {
            Map<Integer, String> types = new HashMap<>(), tables = new HashMap<>();
            ResultSet known = sql.createStatement().executeQuery("SELECT oid, typname FROM pg_catalog.pg_type");
            while (known.next()) types.put((int) known.getLong(1), known.getString(2));
            require(lsn(slot(sql, "restart_lsn")) < lastChange, "the stored position is no longer available");
            require(lsn(ask(c, "IDENTIFY_SYSTEM", "xlogpos")) > 0, "xlogpos");
            c.createStatement().execute("SELECT pg_replication_slot_advance('jdbc', '" + LogSequenceNumber.valueOf(lastCommit).asString() + "')");
            PGReplicationStream stream = c.unwrap(PGConnection.class).getReplicationAPI().replicationStream().logical().withSlotName("\"jdbc\"")
                .withStartPosition(LogSequenceNumber.valueOf(lastChange)).withSlotOption("proto_version", 1).withSlotOption("publication_names", "shop")
                .withSlotOption("messages", true).withStatusInterval(1, TimeUnit.SECONDS).start();
            final long resumeAfter = lastChange;
            boolean skipping = lastChange != lastCommit, found = false;
            for (int rows = 0; ; ) {
                ByteBuffer b = stream.read();
                if (b == null) throw new SQLException("the stream has ended", "08006");
                long at = stream.getLastReceiveLSN().asLong();
                byte kind = b.get();
                if (kind == 'R') {
                    int oid = b.getInt();
                    string(b);
                    tables.put(oid, string(b));
                    b.get();
                    for (int n = b.getShort(); n > 0; n--) {
                        b.get();
                        String column = string(b), type = types.get(b.getInt());
                        require(type != null && column.equals("mood") == type.equals("mood"), "column " + column + " has type " + type);
                        b.getInt();
                    }
                    continue;
                }
                if (kind == 'Y') continue;
                found |= at == resumeAfter;
                if (skipping &= !found || at == resumeAfter) {
                    require(kind != 'C', "the stored position is not in the first transaction");
                    continue;
                }
                if (kind == 'C') {
                    lastChange = lastCommit = at;
                    rows = 0;
                    stream.setFlushedLSN(stream.getLastReceiveLSN());
                    stream.setAppliedLSN(stream.getLastReceiveLSN());
                } else if (kind == 'I' && tables.get(b.getInt()).equals("appended")) {
                    b.position(b.position() + 3);
                    System.out.println(value(b) + " " + value(b));
                    lastChange = at;
                    if (++rows == RESTART_AT && !restarted) {
                        restarted = true;
                        return;
                    }
                }
            }
        }
    }

    public static void main(String[] args) throws Exception {
        url = args[0];
        snapshot();
        for (;; Thread.sleep(200)) {
            try {
                stream();
            } catch (SQLException e) {
                System.err.println(e);
                if (e.getSQLState() == null || !e.getSQLState().matches("08...|57P0.|55006|25006")) throw e;
            }
        }
    }
}
