<?xml version="1.0" encoding="UTF-8"?>
<!-- Names the packages only: toolchains.py fetches them and compiles the sources beside this. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>kingbus</groupId>
  <artifactId>clients-binlog</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>com.zendesk</groupId>
      <artifactId>mysql-binlog-connector-java</artifactId>
      <version>0.30.1</version>
    </dependency>
    <dependency>
      <groupId>com.mysql</groupId>
      <artifactId>mysql-connector-j</artifactId>
      <version>26.10.0</version>
    </dependency>
  </dependencies>
</project>
