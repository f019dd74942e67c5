adapter:
  name: artemis
  config:
    url: "stomp://waybill:{file:password}@artemis:61613"
