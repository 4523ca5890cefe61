<?xml version="1.0" encoding="UTF-8"?>
<!-- Names the packages only: toolchains.py fetches them and compiles the sources beside this. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>kingbus</groupId>
  <artifactId>clients-canal</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>com.alibaba.otter</groupId>
      <artifactId>canal.parse</artifactId>
      <version>1.1.7</version>
    </dependency>
  </dependencies>
</project>
