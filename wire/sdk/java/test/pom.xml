<!-- Declares an application that depends on the installed jar. Another profile lists the linters. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>pyralog</groupId>
  <artifactId>application</artifactId>
  <version>0</version>
  <profiles>
    <profile>
      <id>application</id>
      <dependencies>
        <dependency><groupId>pyralog</groupId><artifactId>pyralog</artifactId><version>0.3.0</version></dependency>
        <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-nop</artifactId><version>2.0.17</version></dependency>
      </dependencies>
    </profile>
    <profile>
      <id>linters</id>
      <dependencies>
        <dependency><groupId>com.puppycrawl.tools</groupId><artifactId>checkstyle</artifactId><version>14.6.0</version></dependency>
        <dependency><groupId>com.google.googlejavaformat</groupId><artifactId>google-java-format</artifactId><version>2.0.0</version></dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
