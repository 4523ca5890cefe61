import java.io.IOException;
import java.io.Reader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.Optional;
import java.util.Properties;
import java.util.stream.Stream;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.state.ListState;
import org.apache.flink.api.common.state.ListStateDescriptor;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.table.api.bridge.java.StreamTableEnvironment;
import org.apache.flink.types.Row;
import org.apache.flink.types.RowKind;

/**
 * Reads the drill's tables with Flink CDC, in a cluster inside this process. It continues from its
 * newest checkpoint. Options that begin with "flink." are added to those of the table.
 */
public final class FlinkReader {
  private FlinkReader() {}

  public static void main(String[] arguments) throws Exception {
    Properties options = new Properties();
    try (Reader file = Files.newBufferedReader(Path.of(arguments[0]))) {
      options.load(file);
    }
    Path state = Files.createDirectories(Path.of(options.getProperty("state")));
    // A killed process leaves its temporary files behind.
    System.setProperty("java.io.tmpdir", state.toString());
    var job = StreamExecutionEnvironment.createLocalEnvironment(2, settings(state));
    var tables = StreamTableEnvironment.create(job);
    tables.executeSql(table(options));
    tables.toChangelogStream(tables.from("changes")).map(new Report()).setParallelism(1);
    job.execute();
  }

  private static Configuration settings(Path state) throws IOException {
    Configuration settings = new Configuration();
    settings.setString("rest.bind-address", "127.0.0.1");
    settings.setString("jobmanager.bind-host", "127.0.0.1");
    settings.setString("taskmanager.bind-host", "127.0.0.1");
    settings.setString("execution.checkpointing.interval", "1s");
    settings.setString("execution.checkpointing.dir", state.toUri().toString());
    newestCheckpoint(state)
        .ifPresent(path -> settings.setString("execution.state-recovery.path", path.toString()));
    return settings;
  }

  private static Optional<Path> newestCheckpoint(Path state) throws IOException {
    try (Stream<Path> files = Files.walk(state)) {
      return files
          .filter(path -> path.endsWith("_metadata"))
          .max(Comparator.comparingLong(path -> path.toFile().lastModified()));
    }
  }

  private static String table(Properties options) {
    StringBuilder more = new StringBuilder();
    for (String name : options.stringPropertyNames()) {
      if (name.startsWith("flink.")) {
        more.append(", '%s' = '%s'".formatted(name.substring("flink.".length()), options.get(name)));
      }
    }
    int serverId = 100_000 + 10 * Integer.parseInt(options.getProperty("server-id"));
    return """
        CREATE TABLE changes (
          id INT, version INT, note STRING,
          table_name STRING METADATA VIRTUAL, op_ts TIMESTAMP_LTZ(3) METADATA VIRTUAL,
          PRIMARY KEY (id) NOT ENFORCED
        ) WITH (
          'connector' = 'mysql-cdc',
          'hostname' = '%s', 'port' = '%s', 'username' = '%s', 'password' = '%s',
          'database-name' = 'shop', 'table-name' = '(items|marks)', 'server-id' = '%d-%d'%s
        )"""
        .formatted(
            options.get("host"),
            options.get("port"),
            options.get("user"),
            options.get("password"),
            serverId,
            serverId + 9,
            more);
  }

  /**
   * Prints each change and keeps it in Flink's state. After a recovery it takes everything back and
   * prints that state, so the output is what an exactly-once sink would hold.
   */
  public static final class Report implements MapFunction<Row, Row>, CheckpointedFunction {
    private transient ListState<String> lines;

    @Override
    public void initializeState(FunctionInitializationContext context) throws Exception {
      var descriptor = new ListStateDescriptor<>("lines", String.class);
      lines = context.getOperatorStateStore().getListState(descriptor);
      System.out.println("{\"kind\": \"reset\"}");
      lines.get().forEach(System.out::println);
    }

    @Override
    public void snapshotState(FunctionSnapshotContext context) {}

    @Override
    public Row map(Row row) throws Exception {
      if (row.getKind() == RowKind.UPDATE_BEFORE) {
        return row;
      }
      String change =
          switch (row.getKind()) {
            case DELETE -> "delete";
            case UPDATE_AFTER -> "update";
            default -> java.time.Instant.EPOCH.equals(row.getField("op_ts")) ? "chunk" : "insert";
          };
      String line =
          """
          {"kind": "row", "gtid": "", "change": "%s", "table": "shop.%s", \
          "values": {"id": %d, "version": %d, "note": "%s"}}"""
              .formatted(change, row.getField(3), row.getField(0), row.getField(1), row.getField(2));
      lines.add(line);
      System.out.println(line);
      return row;
    }
  }
}
