import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes.StringSerde;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

/** Has Kafka Streams count words, whose state is in topics of the server at an address. */
final class Streams {
    private Streams() {}

    public static void main(String[] arguments) {
        var address = arguments[0];
        try (var producer = Client.producer(address, "none")) {
            producer.send(new ProducerRecord<>("java-lines", "to be or not"));
            producer.send(new ProducerRecord<>("java-lines", "to be"));
        }
        var builder = new StreamsBuilder();
        builder.<String, String>stream("java-lines")
            .flatMapValues(line -> List.of(line.split(" ")))
            .groupBy((key, word) -> word)
            .count()
            .toStream()
            .mapValues(String::valueOf)
            .to("java-words");
        var settings = new Properties();
        settings.putAll(Map.of("application.id", "java-count", "bootstrap.servers", address, "state.dir", "streams",
            "default.key.serde", StringSerde.class, "default.value.serde", StringSerde.class,
            "commit.interval.ms", 100, "processing.guarantee", "exactly_once_v2"));
        try (var streams = new KafkaStreams(builder.build(), settings);
            var consumer = Client.consumer(address, "java-words")) {
            streams.start();
            consumer.subscribe(List.of("java-words"));
            var counts = new HashMap<String, String>();
            while (!counts.equals(Map.of("to", "2", "be", "2", "or", "1", "not", "1"))) {
                Client.poll(consumer).forEach(it -> counts.put(it.key(), it.value()));
            }
        }
    }
}
