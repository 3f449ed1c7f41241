<!-- The reference implementation that `tools/task batuta` compares Batuta with. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>pyralog</groupId>
  <artifactId>batuta-judge</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.clojure</groupId>
      <artifactId>clojure</artifactId>
      <version>1.12.8</version>
    </dependency>
  </dependencies>
</project>
