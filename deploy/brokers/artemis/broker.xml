<?xml version="1.0"?>
<!--
  Apache Artemis configuration for Waybill. Waybill handles retries,
  delays and dead letters, so these settings only limit the broker's own behavior.
  Comments mark the settings that differ from the broker's defaults.

  The Java properties waybill.host, waybill.stomp and waybill.disk set the bind
  address, the STOMP port and the disk usage limit.
-->
<configuration xmlns="urn:activemq">
  <core xmlns="urn:activemq:core">
    <name>waybill</name>

    <!-- Confirm a message only after it is on disk. -->
    <persistence-enabled>true</persistence-enabled>
    <journal-type>NIO</journal-type>
    <journal-datasync>true</journal-datasync>
    <!-- Batching window for journal syncs, in nanoseconds. The default suits slow disks and adds 3 ms to every
         synchronous publish. -->
    <journal-buffer-timeout>400000</journal-buffer-timeout>
    <journal-min-files>2</journal-min-files>
    <journal-pool-files>10</journal-pool-files>
    <journal-directory>data/journal</journal-directory>
    <bindings-directory>data/bindings</bindings-directory>
    <paging-directory>data/paging</paging-directory>
    <large-messages-directory>data/large-messages</large-messages-directory>
    <max-disk-usage>${waybill.disk:90}</max-disk-usage>

    <acceptors>
      <!-- These prefixes make /queue/ a queue and /topic/ a topic for every STOMP client. Artemis 2.58 limits a frame to
           1 MiB by default, which is too little for Waybill's largest payload with its headers. -->
      <acceptor name="stomp">tcp://${waybill.host:127.0.0.1}:${waybill.stomp:61613}?protocols=STOMP;anycastPrefix=/queue/;multicastPrefix=/topic/;stompMaxFrameSize=16777216</acceptor>
    </acceptors>

    <security-settings>
      <security-setting match="#">
        <permission type="createAddress" roles="amq"/>
        <permission type="deleteAddress" roles="amq"/>
        <permission type="createDurableQueue" roles="amq"/>
        <permission type="deleteDurableQueue" roles="amq"/>
        <permission type="createNonDurableQueue" roles="amq"/>
        <permission type="deleteNonDurableQueue" roles="amq"/>
        <permission type="send" roles="amq"/>
        <permission type="consume" roles="amq"/>
        <permission type="browse" roles="amq"/>
        <!-- Waybill counts and browses its queues through the management API over STOMP. -->
        <permission type="manage" roles="amq"/>
      </security-setting>
    </security-settings>

    <address-settings>
      <address-setting match="#">
        <!-- Limits the broker's own redeliveries after lost connections. The value is far above what router crashes and
             restarts cause. Messages that reach it go to DLQ. It is independent of Waybill's retry limit and
             dead-letter queues. -->
        <max-delivery-attempts>1000</max-delivery-attempts>
        <redelivery-delay>0</redelivery-delay>
        <dead-letter-address>DLQ</dead-letter-address>
        <!-- DLQ is declared below; enabling this would store every dead letter twice. -->
        <auto-create-dead-letter-resources>false</auto-create-dead-letter-resources>
        <!-- Keep expired messages from external producers instead of dropping them. -->
        <expiry-address>ExpiryQueue</expiry-address>
        <auto-create-expiry-resources>false</auto-create-expiry-resources>
        <!-- Keep queues that are empty or have no consumers. -->
        <auto-create-queues>true</auto-create-queues>
        <auto-create-addresses>true</auto-create-addresses>
        <auto-delete-queues>false</auto-delete-queues>
        <auto-delete-addresses>false</auto-delete-addresses>
        <!-- Do not truncate the headers, such as the history, when listing delayed messages. -->
        <management-message-attribute-size-limit>65536</management-message-attribute-size-limit>
        <!-- Page to disk when memory is full. DROP would confirm messages and then discard them. -->
        <address-full-policy>PAGE</address-full-policy>
        <max-size-bytes>-1</max-size-bytes>
      </address-setting>
      <!-- Each connection of a router has an address for management replies. -->
      <address-setting match="activemq.management-waybill.#">
        <auto-delete-addresses>true</auto-delete-addresses>
        <auto-delete-addresses-skip-usage-check>true</auto-delete-addresses-skip-usage-check>
      </address-setting>
    </address-settings>

    <addresses>
      <address name="DLQ"><anycast><queue name="DLQ"/></anycast></address>
      <address name="ExpiryQueue"><anycast><queue name="ExpiryQueue"/></anycast></address>
    </addresses>
  </core>
</configuration>
