adapter:
  name: rabbitmq
  config:
    amqp_url: "amqp://waybill:{file:password}@rabbitmq:5672"
