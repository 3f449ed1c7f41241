// Loads a server through the Java SDK or Kafka's client. loads.py describes the arguments.

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import pyralog.Client;
import pyralog.NewRecord;
import pyralog.Start;

record Load(String address, String log, int records, List<byte[]> values) {
  private static final Duration WAIT = Duration.ofMinutes(1);

  private interface Pass {
    void run() throws Exception;
  }

  private interface Sender {
    Future<?> send(byte[] value);
  }

  static void main(String[] arguments) throws Exception {
    JsonNode job = new ObjectMapper().readTree(arguments[0]);
    var load =
        new Load(
            job.get("address").asText(),
            job.get("log").asText(),
            job.get("records").asInt(),
            lines(job.get("lines").asText()));
    boolean isRead = job.get("isRead").asBoolean();
    Pass pass = job.get("library").asText().equals("sdk") ? load.sdk(isRead) : load.kafka(isRead);
    pass.run();
    IO.readln("warm\n");
    pass.run();
    IO.readln("done\n");
    System.exit(0);
  }

  private static List<byte[]> lines(String path) throws IOException {
    return Files.readAllLines(Path.of(path)).stream().map(line -> line.getBytes(UTF_8)).toList();
  }

  private Pass append(Sender sender) {
    return () -> {
      Future<?> last = null;
      for (int index = 0; index < records; index++) {
        last = sender.send(values.get(index % values.size()));
      }
      last.get();
    };
  }

  private Pass sdk(boolean isRead) {
    Client client = Client.builder(address).connect();
    if (!isRead) {
      var producer = client.producer(log);
      return append(value -> producer.send(NewRecord.of(null, value)));
    }
    return () -> {
      try (var subscription = client.subscribe(log, Start.EARLIEST)) {
        for (int index = 0; index < records; index++) {
          subscription.next(WAIT).orElseThrow();
        }
      }
    };
  }

  private Pass kafka(boolean isRead) {
    Map<String, Object> config =
        Map.of("bootstrap.servers", address, "batch.size", 1_000_000, "max.poll.records", 10_000);
    if (!isRead) {
      var bytes = new ByteArraySerializer();
      var producer = new KafkaProducer<>(config, bytes, bytes);
      return append(value -> producer.send(new ProducerRecord<>(log, value)));
    }
    var bytes = new ByteArrayDeserializer();
    var consumer = new KafkaConsumer<>(config, bytes, bytes);
    consumer.assign(List.of(new TopicPartition(log, 0)));
    return () -> {
      consumer.seekToBeginning(consumer.assignment());
      for (int left = records; left > 0; ) {
        left -= consumer.poll(WAIT).count();
      }
    };
  }
}
