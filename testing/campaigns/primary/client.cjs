// Keeps setting $KEY through the Sentinel ports of $HOSTS, with the package `ioredis` or `redis` (the argument).
const { HOSTS, KEY, PASSWORD: password } = process.env;
const sentinels = HOSTS.split(" ").map((host) => ({ host, port: 26379 }));
const library = require(process.argv[2]);

async function main() {
  const client = library.createSentinel
    ? library.createSentinel({
        name: "mymaster",
        sentinelRootNodes: sentinels,
        nodeClientOptions: { password },
        sentinelClientOptions: { password },
      })
    : new library.Redis({ name: "mymaster", sentinels, password, sentinelPassword: password, lazyConnect: true });
  // Connection errors are expected during a failover.
  client.on("error", () => {});
  await client.connect();
  for (;;) {
    await client.set(KEY, "1").catch(() => {});
    await new Promise((resume) => setTimeout(resume, 100));
  }
}

main();
