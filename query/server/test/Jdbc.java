import java.math.BigDecimal;
import java.sql.*;
import java.time.*;
import java.util.*;

/** Checks with the JDBC driver. Each must pass on both Pyralog and PostgreSQL. The argument is the port. */
public class Jdbc {
    interface Call {
        ResultSet run() throws SQLException;
    }

    static int failures;

    /** Checks that a column of a result contains these values, or that the result is empty if there are none. */
    static void expect(String name, Call call, String column, String... expected) {
        List<String> values = new ArrayList<>();
        try (ResultSet rows = call.run()) {
            while (rows.next()) values.add(rows.getString(column));
        } catch (SQLException error) {
            values.add(error.toString());
        }
        if (expected.length == 0 ? !values.isEmpty() : !values.containsAll(List.of(expected))) {
            failures++;
            System.err.println("JDBC " + name + ": " + values);
        }
    }

    static void metadata(DatabaseMetaData meta) throws SQLException {
        expect("schemas", meta::getSchemas, "TABLE_SCHEM", "public");
        expect("catalogs", meta::getCatalogs, "TABLE_CAT", meta.getConnection().getCatalog());
        expect("tables", () -> meta.getTables(null, "public", "%", new String[] {"TABLE"}), "TABLE_NAME", "access");
        expect("columns", () -> meta.getColumns(null, "public", "access", "%"), "COLUMN_NAME", "status", "path");
        expect("types", () -> meta.getColumns(null, null, "access", "status"), "TYPE_NAME", "int8");
        expect("primary keys", () -> meta.getPrimaryKeys(null, "public", "access"), "PK_NAME");
        expect("imported keys", () -> meta.getImportedKeys(null, "public", "access"), "FK_NAME");
        expect("exported keys", () -> meta.getExportedKeys(null, "public", "access"), "FK_NAME");
        expect("indexes", () -> meta.getIndexInfo(null, "public", "access", false, true), "INDEX_NAME");
        expect("type info", meta::getTypeInfo, "TYPE_NAME", "int8", "text");
        expect("procedures", () -> meta.getProcedures(null, "public", "%"), "PROCEDURE_NAME");
        expect("functions", () -> meta.getFunctions(null, "public", "%"), "FUNCTION_NAME");
        assert meta.getSQLKeywords().contains("vacuum");
        assert meta.getMaxColumnNameLength() == 63;
        assert meta.getDefaultTransactionIsolation() != Connection.TRANSACTION_NONE;
    }

    static void parameters(Connection connection) throws SQLException {
        Instant noon = Instant.parse("2026-07-01T12:00:00.123456Z");
        PreparedStatement query = connection.prepareStatement(
                "SELECT status, ms, ?::timestamptz AS at, ? AS amount, ?::date AS day FROM access"
                        + " WHERE status = ANY(?) AND path <> ? AND trace::uuid = ? AND now() > ?");
        // After five executions, the driver switches to a named statement and binary results.
        for (int run = 0; run < 8; run++) {
            query.setTimestamp(1, Timestamp.from(noon));
            query.setBigDecimal(2, new BigDecimal("-0.050"));
            query.setDate(3, java.sql.Date.valueOf("2026-03-01"));
            query.setArray(4, connection.createArrayOf("int8", new Long[] {200L, 302L}));
            query.setString(5, "/login");
            query.setObject(6, new UUID(0, 5));
            query.setObject(7, OffsetDateTime.parse("2020-01-01T00:00:00+02:00"));
            ResultSet rows = query.executeQuery();
            assert rows.next() && rows.getLong(1) == 200 && rows.getDouble(2) == 2.5;
            assert rows.getTimestamp(3).toInstant().equals(noon) : rows.getString(3);
            assert rows.getBigDecimal(4).equals(new BigDecimal("-0.050")) : rows.getString(4);
            assert rows.getObject(5, LocalDate.class).equals(LocalDate.of(2026, 3, 1));
            assert rows.getMetaData().getColumnTypeName(1).equals("int8") && !rows.next();
        }
    }

    public static void main(String[] arguments) throws SQLException {
        TimeZone.setDefault(TimeZone.getTimeZone("GMT+05:30"));
        try (Connection connection = DriverManager.getConnection("jdbc:postgresql://127.0.0.1:" + arguments[0] + "/pyralog", "ann", System.getenv("PGPASSWORD"))) {
            assert connection.isValid(30) && connection.getSchema().equals("public");
            parameters(connection);
            ResultSet typed = connection.createStatement().executeQuery("SELECT trace::uuid, ARRAY[status, 1]::bigint[] FROM access WHERE ok");
            assert typed.next() && typed.getObject(1).equals(new UUID(0, 5));
            assert Arrays.equals((Long[]) typed.getArray(2).getArray(), new Long[] {200L, 1L});
            metadata(connection.getMetaData());
            connection.setAutoCommit(false);
            Statement cursor = connection.createStatement();
            cursor.setFetchSize(2);
            expect("cursor", () -> cursor.executeQuery("SELECT status FROM access"), "status", "200", "302", "500");
            connection.commit();
        }
        System.exit(failures);
    }
}
