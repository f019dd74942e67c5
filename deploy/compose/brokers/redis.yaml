# Redis carries only topics, so queues and jobs stay on the builtin broker.
brokers:
  topics:
    name: redis
    config:
      redis_url: "redis://:{file:password}@redis:6379"
routes:
  - {pattern: /topic/**, broker: topics}
