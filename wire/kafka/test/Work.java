import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringSerializer;

/** Has Kafka's own libraries run transactions and administer the server at an address. */
final class Work {
    private Work() {}

    public static void main(String[] arguments) throws ExecutionException, InterruptedException {
        onlyWhatIsCommittedIsRead(arguments[0]);
        administratorsMakeChangeAndDeleteTopics(arguments[0]);
    }

    private static void onlyWhatIsCommittedIsRead(String address) throws ExecutionException, InterruptedException {
        var settings = Map.<String, Object>of("bootstrap.servers", address, "transactional.id", "java");
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("java-moved", 0, null, "aborted")).get();
            producer.abortTransaction();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>("java-moved", 0, null, "committed"));
            producer.commitTransaction();
        }
        try (var consumer = Client.consumer(address, "java-moved")) {
            consumer.assign(List.of(new TopicPartition("java-moved", 0)));
            var found = Client.poll(consumer);
            while (found.isEmpty()) {
                found = Client.poll(consumer);
            }
            require(found.iterator().next().value().equals("committed"), "an aborted record was read");
        }
    }

    private static void administratorsMakeChangeAndDeleteTopics(String address)
        throws ExecutionException, InterruptedException {
        var topic = "java-made";
        try (var admin = Admin.create(Map.of("bootstrap.servers", address))) {
            admin.createTopics(List.of(new NewTopic(topic, 2, (short) 1))).all().get();
            admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(5))).all().get();
            var described = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
            require(described.partitions().size() == 5, described.toString());
            admin.deleteTopics(List.of(topic)).all().get();
            require(!admin.listTopics().names().get().contains(topic), "the topic is still there");
        }
    }

    private static void require(boolean holds, String otherwise) {
        if (!holds) {
            throw new AssertionError(otherwise);
        }
    }
}
