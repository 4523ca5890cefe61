<?xml version="1.0" encoding="UTF-8"?>
<!-- Flink and the connector each need their own version of this, and a module can have only one. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>kingbus</groupId>
  <artifactId>clients-flink-guava</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.flink</groupId>
      <artifactId>flink-shaded-guava</artifactId>
      <version>33.4.0-jre-20.0</version>
    </dependency>
  </dependencies>
</project>
