<?xml version="1.0" encoding="UTF-8"?>
<settings>
  <mirrors>
    <mirror>
      <!-- All artifacts are in Maven Central. Block the other repositories that dependencies declare, because an
           unresponsive repository stalls the download. -->
      <id>central-alone</id>
      <mirrorOf>*,!central</mirrorOf>
      <url>file:///nonexistent</url>
    </mirror>
  </mirrors>
</settings>
