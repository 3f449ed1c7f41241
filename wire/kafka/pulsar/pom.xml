<!-- Lists a Pulsar broker, the runner of `pulsar-admin sinks localrun` and the Kafka sink, which `tools/task pulsar` fetches. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>pyralog</groupId>
  <artifactId>pulsar-test</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.pulsar</groupId>
      <artifactId>pulsar-broker</artifactId>
      <version>4.0.7</version>
      <exclusions>
        <exclusion><groupId>*</groupId><artifactId>jetcd-core-shaded</artifactId></exclusion>
      </exclusions>
    </dependency>
    <dependency>
      <groupId>org.apache.pulsar</groupId>
      <artifactId>pulsar-functions-local-runner-original</artifactId>
      <version>4.0.7</version>
      <exclusions>
        <exclusion><groupId>*</groupId><artifactId>jetcd-core-shaded</artifactId></exclusion>
      </exclusions>
    </dependency>
    <dependency>
      <groupId>org.apache.pulsar</groupId>
      <artifactId>pulsar-io-kafka</artifactId>
      <version>4.0.6</version>
      <exclusions>
        <!-- Only the Kafka source uses Confluent's libraries, which are not on Maven Central. -->
        <exclusion><groupId>io.confluent</groupId><artifactId>*</artifactId></exclusion>
        <exclusion><groupId>org.apache.pulsar</groupId><artifactId>pulsar-io-core</artifactId></exclusion>
        <exclusion><groupId>org.apache.pulsar</groupId><artifactId>pulsar-client-original</artifactId></exclusion>
      </exclusions>
    </dependency>
  </dependencies>
  <!-- Replaces the repository of this name that the Kafka sink's POM declares. -->
  <repositories>
    <repository>
      <id>confluent</id>
      <url>https://repo.maven.apache.org/maven2</url>
    </repository>
  </repositories>
</project>
