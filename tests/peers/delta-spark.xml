<?xml version="1.0" encoding="UTF-8"?>
<!-- The Delta Lake connector for Spark. `make peers` copies the jars to .peers/delta-spark. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>strandline</groupId>
  <artifactId>delta-spark</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency><groupId>io.delta</groupId><artifactId>delta-spark_4.3_2.13</artifactId><version>4.5.0</version></dependency>
  </dependencies>
</project>
