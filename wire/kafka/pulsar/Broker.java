// Runs a Pulsar broker and one bookie on free loopback ports.
// The arguments are the data directory, and the file that receives the broker's addresses.

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import org.apache.bookkeeper.conf.ServerConfiguration;
import org.apache.pulsar.broker.PulsarService;
import org.apache.pulsar.broker.ServiceConfiguration;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.common.policies.data.ClusterData;
import org.apache.pulsar.common.policies.data.TenantInfo;
import org.apache.pulsar.metadata.bookkeeper.BKCluster;

final class Broker {
  private static final String METADATA = "memory:test";

  public static void main(String[] arguments) throws Exception {
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      Runtime.getRuntime().halt(1); // The broker's threads would keep the process alive.
    });
    var bookie = new ServerConfiguration().setListeningInterface("lo").setAllowLoopback(true);
    bookie.setAdvertisedAddress("127.0.0.1").setJournalSyncData(false);
    BKCluster.builder().baseServerConfiguration(bookie).metadataServiceUri(METADATA).dataDir(arguments[0]).build();

    var settings = new ServiceConfiguration();
    settings.setClusterName("test");
    settings.setMetadataStoreUrl(METADATA);
    settings.setBookkeeperMetadataServiceUri("metadata-store:" + METADATA);
    settings.setBindAddress("127.0.0.1");
    settings.setAdvertisedAddress("127.0.0.1");
    settings.setBrokerServicePort(Optional.of(0));
    settings.setWebServicePort(Optional.of(0));
    settings.setManagedLedgerDefaultEnsembleSize(1);
    settings.setManagedLedgerDefaultWriteQuorum(1);
    settings.setManagedLedgerDefaultAckQuorum(1);
    settings.setLoadBalancerEnabled(false);
    var broker = new PulsarService(settings);
    broker.start();

    var admin = broker.getAdminClient();
    admin.clusters().createCluster("test", ClusterData.builder().serviceUrl(broker.getWebServiceAddress()).build());
    admin.tenants().createTenant("public", TenantInfo.builder().allowedClusters(Set.of("test")).build());
    admin.namespaces().createNamespace("public/default");
    for (String copier : Set.of("sink", "relay")) {
      admin.topics().createSubscription(copier + "-samples", "pyralog", MessageId.earliest);
      publishSamples(broker.getClient(), copier + "-samples");
    }
    Files.writeString(Path.of(arguments[1]), broker.getBrokerServiceUrl() + " " + broker.getWebServiceAddress() + "\n");
  }

  /** Publishes messages with a schema, some of which Pulsar's Python client cannot create. */
  private static void publishSamples(PulsarClient client, String topic) throws Exception {
    try (var producer = client.newProducer(Schema.AVRO(Note.class)).topic(topic).enableBatching(false).create()) {
      producer.newMessage().value(new Note("no key")).send();
      producer.newMessage().keyBytes(new byte[] {-1, 0}).value(new Note("binary key")).send();
      producer.newMessage().key("delayed").deliverAfter(1, TimeUnit.DAYS).value(new Note("delayed")).send();
      producer.newMessage().key("large").value(new Note("x".repeat(5_000_000))).send();
      producer.newMessage().key("tombstone").value(null).send();
    }
  }

  static final class Note {
    final String text;

    Note(String text) {
      this.text = text;
    }
  }
}
