import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.util.HexFormat;
import java.util.Random;
import javax.jms.*;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;

/**
 * Usage: java Producer.java CORE_URL AMQP_URL QUEUE=KIND...
 *
 * Sends messages of each kind to its queue, followed by the text "last". Prints the queue and the SHA-256 hash of each text or
 * bytes payload, in order. A kind can begin with "amqp-" or "compressed-", which selects the connection.
 */
public class Producer {
  static final Random random = new Random(1);
  static Session session;
  static MessageProducer producer;
  static String queue;

  public static void main(String[] args) throws Exception {
    try (Connection core = new ActiveMQConnectionFactory(args[0]).createConnection("waybill", "waybill");
        Connection compressed = new ActiveMQConnectionFactory(args[0] + "?compressLargeMessage=true").createConnection("waybill", "waybill");
        Connection amqp = new org.apache.qpid.jms.JmsConnectionFactory(args[1]).createConnection("waybill", "waybill")) {
      for (int i = 2; i < args.length; i++) {
        queue = args[i].split("=")[0];
        String kind = args[i].split("=")[1];
        session = (kind.startsWith("amqp-") ? amqp : kind.startsWith("compressed-") ? compressed : core).createSession(true, Session.SESSION_TRANSACTED);
        producer = session.createProducer(session.createQueue(queue));
        send(kind.replaceFirst("^(amqp|compressed)-", ""));
        text("last");
        session.commit();
        session.close();
      }
    }
  }

  static void send(String kind) throws Exception {
    switch (kind) {
      case "text" -> {
        for (String s : new String[] {"plain", "", null, "gr\u00fc\u00df \u4e16\u754c \ud83d\ude00", "\0", "\0\n", "a\0b\r\n"}) text(s);
      }
      case "bytes" -> {
        for (byte[] b : new byte[][] {{}, {0}, {0, '\n'}, noise(1000)}) bytes(b);
      }
      case "bodiless" -> sent(session.createMessage(), new byte[0]);
      case "large" -> {
        text("\u00fc\0".repeat(150_000));
        bytes(noise(900_000));
      }
      case "batch" -> {
        producer.send(session.createTextMessage("rolled back"));
        session.rollback();
        for (int i = 0; i < 300; i++) {
          if (i % 3 == 0) bytes(noise(10));
          else text("text " + i);
        }
      }
      case "headers" -> headers();
      case "map" -> {
        for (int entries : new int[] {0, 1, 8}) map(entries);
      }
      case "maps" -> {
        for (int i = 0; i < 600; i++) map(2);
      }
      case "object" -> producer.send(session.createObjectMessage("an object"));
      case "stream" -> { // the broker decodes this one as a text of four bytes
        StreamMessage m = session.createStreamMessage();
        m.writeInt(4);
        m.writeInt(5);
        producer.send(m);
      }
      case "binary" -> { // over AMQP, this one makes the broker close the consumer
        StreamMessage m = session.createStreamMessage();
        m.writeBytes(new byte[] {1});
        producer.send(m);
      }
      case "list" -> { // like "binary", but no selector can recognize it
        ObjectMessage m = session.createObjectMessage();
        m.setBooleanProperty("JMS_AMQP_TYPED_ENCODING", true);
        m.setObject(new java.util.ArrayList<>(java.util.List.of(new org.apache.qpid.proton.amqp.Binary(new byte[] {1}))));
        producer.send(m);
      }
      case "nan" -> { // this one makes the broker's listing fail
        TextMessage m = session.createTextMessage("nan");
        m.setDoubleProperty("ratio", Double.NaN);
        producer.send(m);
        for (Object value : new Object[] {1.5, -2f, 3, "NaN", true}) { // these must pass the resulting selector
          TextMessage other = session.createTextMessage("finite");
          other.setObjectProperty("ratio", value);
          producer.send(other);
        }
      }
      case "strings" -> { // the broker fails to decode this one
        StreamMessage m = session.createStreamMessage();
        m.writeString("a string");
        producer.send(m);
      }
      case "largetext" -> producer.send(session.createTextMessage("x".repeat(300_000)));
      case "largebytes" -> {
        for (byte[] b : new byte[][] {new byte[300_000], noise(300_000)}) {
          BytesMessage m = session.createBytesMessage();
          m.writeBytes(b);
          producer.send(m);
        }
      }
      default -> throw new IllegalArgumentException(kind);
    }
  }

  static void headers() throws Exception {
    TextMessage m = session.createTextMessage("headers");
    m.setJMSType("order");
    m.setJMSCorrelationID("a:b");
    m.setJMSReplyTo(session.createQueue(queue));
    m.setStringProperty("JMSXGroupID", "group");
    m.setBooleanProperty("aBoolean", true);
    m.setByteProperty("aByte", (byte) -1);
    m.setShortProperty("aShort", (short) 2);
    m.setIntProperty("anInt", 3);
    m.setLongProperty("aLong", Long.MAX_VALUE);
    m.setFloatProperty("aFloat", 1.5f);
    m.setDoubleProperty("aDouble", 2.5);
    m.setObjectProperty("anArray", new byte[] {1});
    m.setStringProperty("aString", "\u00fc:\\n");
    m.setStringProperty("aNull", null);
    m.setStringProperty("lines", "a\r\nb\0");
    for (String name : new String[] {"version", "Message", "subscription", "ack", "messageID", "Type"}) m.setStringProperty(name, "mine");
    sent(m, "headers".getBytes(StandardCharsets.UTF_8));
  }

  static void map(int entries) throws Exception {
    MapMessage m = session.createMapMessage();
    for (int i = 0; i < entries; i++) m.setInt("key" + i, i);
    producer.send(m);
  }

  static void text(String s) throws Exception {
    sent(session.createTextMessage(s), (s == null ? "" : s).getBytes(StandardCharsets.UTF_8));
  }

  static void bytes(byte[] b) throws Exception {
    BytesMessage m = session.createBytesMessage();
    m.writeBytes(b);
    sent(m, b);
  }

  static void sent(Message m, byte[] payload) throws Exception {
    producer.send(m);
    System.out.println("sent " + queue + " " + HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(payload)));
  }

  static byte[] noise(int size) {
    byte[] b = new byte[size];
    random.nextBytes(b);
    return b;
  }
}
