package wire

// JitterSteps is the number of values that a jittered delay can take. It is small because RabbitMQ
// needs one holding queue for each distinct delay.
const JitterSteps = 8
