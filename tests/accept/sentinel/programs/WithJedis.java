// The Sentinel pool of Jedis.
import java.nio.file.*;
import java.util.*;
import redis.clients.jedis.*;

public class WithJedis {
    public static void main(String[] words) throws Exception {
        Set<HostAndPort> sentinels = new LinkedHashSet<>();
        for (String host : System.getenv("HOSTS").split(",")) sentinels.add(new HostAndPort(host, 26379));
        int timeoutMs = (int) (Double.parseDouble(System.getenv("TIMEOUT_S")) * 1000);
        JedisClientConfig config =
            DefaultJedisClientConfig.builder().connectionTimeoutMillis(timeoutMs).socketTimeoutMillis(timeoutMs).build();
        JedisSentinelPool pool = new JedisSentinelPool("mymaster", sentinels, config, config);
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
