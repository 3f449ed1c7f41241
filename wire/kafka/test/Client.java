import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.header.internals.RecordHeader;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Has Kafka's own libraries work with the server at an address. */
final class Client {
    private static final int PARTITIONS = 6;
    private static final Duration PATIENCE = Duration.ofSeconds(30);

    private Client() {}

    public static void main(String[] arguments) throws Exception {
        recordsComeBackAsTheyWere(arguments[0]);
        groupsSharePartitions(arguments[0], "classic");
        groupsSharePartitions(arguments[0], "consumer");
        aQueueDeliversAgainUpToALimit(arguments[0]);
    }

    /** A share group gets a record three times that is always released, and the others once. */
    private static void aQueueDeliversAgainUpToALimit(String address) throws Exception {
        var name = "java-queue";
        try (var admin = Admin.create(Map.of("bootstrap.servers", address))) {
            var changes = Stream.of(new ConfigEntry("share.auto.offset.reset", "earliest"),
                new ConfigEntry("share.delivery.count.limit", "3"));
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, name),
                changes.map(it -> new AlterConfigOp(it, AlterConfigOp.OpType.SET)).toList())).all().get();
            try (var producer = producer(address, "lz4")) {
                List.of("ACCEPT", "RELEASE", "REJECT").forEach(it -> producer.send(new ProducerRecord<>(name, 0, null, it)));
            }
            var found = new ArrayList<String>();
            var settings = Map.<String, Object>of("bootstrap.servers", address, "group.id", name,
                "share.acknowledgement.mode", "explicit");
            try (var member = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
                member.subscribe(List.of(name));
                while (found.size() < 5) {
                    member.poll(Duration.ofMillis(50)).forEach(it -> {
                        found.add(it.value() + " " + it.deliveryCount().orElseThrow());
                        member.acknowledge(it, AcknowledgeType.valueOf(it.value()));
                    });
                    member.commitSync();
                }
            }
            var start = admin.listShareGroupOffsets(Map.of(name, new ListShareGroupOffsetsSpec()))
                .partitionsToOffsetInfo(name).get().get(new TopicPartition(name, 0)).startOffset();
            if (!found.equals(List.of("ACCEPT 1", "RELEASE 1", "REJECT 1", "RELEASE 2", "RELEASE 3")) || start != 3) {
                throw new AssertionError(found + " came, and the group is at " + start);
            }
        }
    }

    /** Keys, headers, null values and times, with every codec. */
    private static void recordsComeBackAsTheyWere(String address) {
        for (var codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
            var topic = "java-codec-" + codec;
            var written = new ArrayList<String>();
            try (var producer = producer(address, codec)) {
                for (var number = 0; number < 200; number++) {
                    var key = number == 7 ? null : "k" + number;
                    var value = number == 7 ? null : "%0300d".formatted(number);
                    var time = 1_700_000_000_000L + number;
                    var headers = List.<Header>of(new RecordHeader("a", new byte[] {1}), new RecordHeader("a", null));
                    producer.send(new ProducerRecord<>(topic, 0, time, key, value, headers));
                    written.add("%d %d %s %s %s".formatted(number, time, key, value, headers));
                }
            }
            var found = new ArrayList<String>();
            try (var consumer = consumer(address, topic)) {
                consumer.assign(List.of(new TopicPartition(topic, 0)));
                while (found.size() < written.size()) {
                    poll(consumer).forEach(it -> found.add("%d %d %s %s %s".formatted(
                        it.offset(), it.timestamp(), it.key(), it.value(), List.of(it.headers().toArray()))));
                }
            }
            if (!found.equals(written)) {
                throw new AssertionError(written + " came back as " + found);
            }
        }
    }

    /** Three members share six partitions. One leaves, or goes without a word, and the others take over. */
    private static void groupsSharePartitions(String address, String protocol) {
        var topic = "java-" + protocol;
        try (var first = consumer(address, topic, protocol); var second = consumer(address, topic, protocol)) {
            var third = consumer(address, topic, protocol);
            share(address, topic, List.of(first, second, third));
            third.close(protocol.equals("classic") ? CloseOptions.timeout(PATIENCE)
                : CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.REMAIN_IN_GROUP));
            share(address, topic, List.of(first, second));
        }
    }

    /** Writes to all partitions until each member reads as many of them as the others. */
    private static void share(String address, String topic, List<KafkaConsumer<String, String>> members) {
        members.forEach(member -> member.subscribe(List.of(topic)));
        var readers = new HashMap<Integer, KafkaConsumer<String, String>>();
        try (var producer = producer(address, "none")) {
            do {
                readers.clear();
                var round = UUID.randomUUID().toString();
                for (var partition = 0; partition < PARTITIONS; partition++) {
                    producer.send(new ProducerRecord<>(topic, partition, null, round));
                }
                while (readers.size() < PARTITIONS) {
                    for (var member : members) {
                        poll(member).forEach(it -> {
                            if (it.value().equals(round)) {
                                readers.put(it.partition(), member);
                            }
                        });
                    }
                }
            } while (members.stream().anyMatch(
                member -> Collections.frequency(readers.values(), member) != PARTITIONS / members.size()));
        }
    }

    static KafkaProducer<String, String> producer(String address, String codec) {
        var settings = Map.<String, Object>of("bootstrap.servers", address, "compression.type", codec);
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> consumer(String address, String group) {
        return consumer(address, group, "classic");
    }

    private static KafkaConsumer<String, String> consumer(String address, String group, String protocol) {
        var settings = new HashMap<String, Object>(Map.of("bootstrap.servers", address, "group.id", group,
            "auto.offset.reset", "earliest", "group.protocol", protocol));
        if (protocol.equals("classic")) {
            settings.put("heartbeat.interval.ms", 200);
        }
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    static ConsumerRecords<String, String> poll(KafkaConsumer<String, String> consumer) {
        return consumer.poll(Duration.ofMillis(50));
    }
}
