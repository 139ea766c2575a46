// The Sentinel pool of Jedis.
import java.nio.file.*;
import java.util.*;
import redis.clients.jedis.*;

public class WithJedis {
    public static void main(String[] words) throws Exception {
        Set<String> sentinels = new LinkedHashSet<>();
        for (String host : System.getenv("HOSTS").split(",")) sentinels.add(host + ":26379");
        int timeoutMs = (int) (Double.parseDouble(System.getenv("TIMEOUT_S")) * 1000);
        JedisSentinelPool pool = new JedisSentinelPool("mymaster", sentinels, new JedisPoolConfig(), timeoutMs);
        for (int number = 0; ; number++) {
            try (Jedis jedis = pool.getResource()) {
                jedis.sadd("jedis", String.valueOf(number));
                String line = String.format(Locale.ROOT, "%d %.3f%n", number, System.currentTimeMillis() / 1000.0);
                Files.writeString(Path.of(System.getenv("SENT")), line, StandardOpenOption.APPEND);
            } catch (RuntimeException problem) {
                System.out.println(problem);
            }
            Thread.sleep((long) (Double.parseDouble(System.getenv("GAP_S")) * 1000));
        }
    }
}
