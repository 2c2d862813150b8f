//! Scripts: conversions, the cache, the sandbox and the limits.

use rumormill_cluster::front_end::Policy;

use super::{Client, Server};
use crate::context::RedisConfig;
use crate::limits::SCRIPT_BYTES_MAX;

async fn start() -> (Server, Client) {
    let (mut server, _) = super::memory::start(64, Policy::NoEviction).await;
    // The limit is in real time, so a busy machine could reach the default.
    server.set_script_timeout(300_000);
    let mut client = server.connect();
    client.expect("FLUSHDB => +OK").await;
    (server, client)
}

/// Runs the scripts of lines `SCRIPT => PART OF THE REPLY`, each after `prefix`, with the key `k` and the argument 7.
async fn expect_scripts(client: &mut Client, prefix: &str, cases: &str) {
    for (script, part) in cases.lines().map(|line| line.trim().split_once(" => ").unwrap()) {
        let reply = client.ask(&[b"EVAL", format!("{prefix} {script}").as_bytes(), b"1", b"k", b"7"]).await;
        assert!(reply.contains(part), "{script}: {reply:.200}, not {part}");
    }
}

#[tokio::test(start_paused = true)]
async fn values_and_errors_convert_as_in_redis() {
    let server = Server::start(RedisConfig { runs_scripts: true, ..Default::default() }, 256 << 20).await;
    let mut client = server.connect();
    let cases = "return {1, 2.9, 'a', true, false, {KEYS[1], ARGV[1]}, nil, 5} => *6 :1 :2 a :1 $-1 *2 k 7
        return redis.call('SET', KEYS[1], ARGV[1] * 2, 'PX', 1e6) => +OK
        return {redis.call('INCR', 'k') + 1, redis.call('PTTL', 'k'), redis.call('GET', 'no') == false} => *3 :16 :1000000 :1
        redis.call('HSET', 'h', 'f', 0.5) return redis.call('HSCAN', 'h', 0) => *2 0 *2 f 0.5
        redis.call('SELECT', 1) return redis.call('KEYS', '*') => *0
        redis.call('INCR', 'k') redis.call('GET', 'h') => -WRONGTYPE Operation against
        return redis.call('GET', 'k') => 16
        return {redis.pcall('GET').err, select(2, pcall(redis.call, 'GET', {}))} => from script ERR Lua redis lib command
        return redis.error_reply('MINE a\\r\\n+OK') => -MINE a  +OK
        error('broken') => -ERR user_script:1: broken script:
        return ( => -ERR Error compiling script
        return redis.call('SET', 'k', 'v', 'NX') => --redis-local-nx
        return redis.call('EVAL', 'return 1', 0) => not allowed from script
        return redis.call('SCRIPT', 'FLUSH') => not allowed from script
        return redis.call('MULTI') => not allowed
        local t = {3, 1} table.insert(t, 4) table.insert(t, 1, 2) table.sort(t) return {table.remove(t, 2), table.concat(t), unpack(t, 3)} => *3 :2 134 :4";
    expect_scripts(&mut client, "", cases).await;
}

#[tokio::test(start_paused = true)]
async fn the_cache_is_bounded() {
    let (_server, mut client) = start().await;
    let sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let cases = format!(
        "EVALSHA {sha} 0 => -NOSCRIPT ...
        SCRIPT LOAD 'return 1' => {sha}
        EVALSHA {sha} 1 => -ERR Number of keys can't be greater...
        MULTI => +OK
        EVALSHA {} 0 => +QUEUED
        EXEC => *1 :1
        SCRIPT FLUSH => +OK
        SCRIPT EXISTS {sha} => *1 :0
        EVAL 'return 1' 0 => :1
        SCRIPT EXISTS {sha} => *1 :1",
        sha.to_uppercase()
    );
    client.expect(&cases).await;

    // Large scripts overflow the cache. It keeps the loaded script, and the one that stays in use.
    let loaded = client.ask(&[b"SCRIPT", b"LOAD", b"return 2"]).await;
    client.expect("EVAL 'return 3' 0 => :3").await;
    let used = "09d3822de862f46d784e6a36848b4f0736dda47a";
    for number in 0..40 {
        let large = format!("{:60000} return {number} - {number}", "");
        assert_eq!(client.ask(&[b"EVAL", large.as_bytes(), b"0"]).await, ":0");
        client.expect(&format!("EVALSHA {used} 0 => :3")).await;
    }
    client.expect(&format!("SCRIPT EXISTS {sha} {loaded} {used} => *3 :0 :1 :1")).await;

    let oversized = vec![b' '; SCRIPT_BYTES_MAX + 1];
    assert!(client.ask(&[b"EVAL", &oversized, b"0"]).await.contains("256 KiB"));

    // Loaded scripts may take 1 MiB here. Further ones are refused, and the earlier ones and `EVAL` keep working.
    let mut replies = Vec::new();
    for number in 0..40 {
        let large = format!("{:60000} return {number}", "");
        replies.push(client.ask(&[b"SCRIPT", b"LOAD", large.as_bytes()]).await);
    }
    assert!(replies[39].starts_with("-OOM loaded scripts"));
    let cases = format!("EVALSHA {} 0 => :0\nEVALSHA {} 0 => :15\nEVAL 'return 4' 0 => :4", replies[0], replies[15]);
    client.expect(&cases).await;
}

#[tokio::test(start_paused = true)]
async fn a_script_reaches_neither_the_host_nor_other_scripts() {
    let (_server, mut client) = start().await;
    for name in "os io debug package require load dofile getfenv setfenv newproxy".split(' ') {
        expect_scripts(&mut client, "", &format!("return {name} => nonexistent global variable '{name}'")).await;
    }

    let cases = "leak = 1 => readonly
        tostring = nil => readonly
        redis.call = nil => readonly
        rawset(string, 'len', 1) => readonly
        rawset(_G, 'leak', 1) => readonly
        setmetatable(cjson, {}) => readonly
        getmetatable(_G).__index = {} => readonly
        getmetatable('').__index.len = nil => readonly
        loadstring('leak = 1')() => readonly
        return select(2, loadstring('\\27LuaQ')) => binary chunk
        cjson.encode_number_precision(2) return cjson.encode(123) => 1.2e+02
        return cjson.encode(123) => 123
        table.insert(math, 1) => -ERR
        return ('').dump == nil => :1
        return unpack({}, -2 ^ 31, 2 ^ 31 - 1) => too many results
        return #string.rep('', 2 ^ 31 - 1) => :0";
    expect_scripts(&mut client, "", cases).await;

    assert!(client.ask(&[b"EVAL", b"\x1bLua\x51\x00\x01\x04\x08\x04\x08\x00", b"0"]).await.contains("binary chunk"));
}

#[tokio::test(start_paused = true)]
async fn a_script_that_exceeds_a_limit_changes_nothing() {
    let (_server, mut client) = start().await;
    let cases = "local text = 'x' while true do text = text .. text end => needs more memory
        local list = {} list[1] = list return list => more than 128 levels
        local list = {} list.map = {list} return list => more than 128 levels
        local list = {} list[1] = list return cjson.encode(list) => excessive nesting (129)
        local list = {} list.next = list return cjson.encode(list) => excessive nesting (129)
        return cjson.decode(('{\"a\":'):rep(1e5)) => too many nested data structures (129)
        return cmsgpack.unpack(('\\145'):rep(1e5)) => too many nested data structures (129)
        local list = {('x'):rep(1e6)} list[2], list[3] = list, list return cmsgpack.pack(list) => needs more memory
        local text = ('x'):rep(6e6) return struct.pack('sss', text, text, text) => needs more memory
        return ('x'):rep(1e3):gsub('.', ('y'):rep(1e5)) => needs more memory
        return ('a'):rep(1e6):find(('a?'):rep(1e6)) => about 200 repetitions
        return #cjson.decode('[' .. ('[[[[]]]],'):rep(5e4) .. '1]') => needs more memory
        pcall(string.rep, 'x', 2 ^ 26) => needs more memory
        pcall(function() local text = 'x' while true do text = text .. text end end) => needs more memory
        redis.pcall('SET', ('x'):rep(2 ^ 21), 1) => a key, field or member
        redis.pcall('PUBLISH', 'a', ('x'):rep(2 ^ 21 + 1)) => too large
        redis.pcall('PUBLISH', ('x'):rep(2 ^ 16), 1) => 65535 bytes";
    expect_scripts(&mut client, "redis.call('INCR', 'k')", cases).await;

    // A transaction is discarded with its script. No script above has kept its increment either.
    let cases = "MULTI => +OK
        SET other 1 => +QUEUED
        EVAL 'local list = {} list[1] = list return list' 0 => +QUEUED
        EXEC => -ERR the script's result...
        DBSIZE => :0
        EVAL 'return #string.rep(ARGV[1], 3e5)' 0 0123456789 => :3000000";
    client.expect(cases).await;
}

/// `testing/checks/redis/scripts.py` compares many more cases with Redis.
#[tokio::test(start_paused = true)]
async fn the_libraries_of_redis_are_available() {
    let (_server, mut client) = start().await;
    let cases = r#"return cjson.encode({cjson.decode('{"a":[1.5,null,"\\u00e4/"]}'), {}}) => [{"a":[1.5,null,"ä\/"]},{}]
        return select(2, pcall(cjson.decode, '[1,')) => Expected value but found T_END at character 4
        return {cmsgpack.unpack(cmsgpack.pack({a = -300}, 'x')).a, #cmsgpack.pack(0.5)} => *2 :-300 :5
        return {bit.band(255, -2, 15), bit.tohex(bit.rshift(-1, 4))} => *2 :14 0fffffff
        return {struct.unpack('>hBc0', struct.pack('>hBc0', -2, 2, 'ab'))} => *3 :-2 ab :6
        return {('a=1, b=22'):match('(%a)=(%d%d)')} => *2 b 22
        return {('a b'):gsub('%w', '<%0>')} => *2 <a> <b> :2
        return {('a b'):gsub('%w', {a = 1})} => *2 1 b :2
        local n = 0 for digit in ('1,2'):gmatch('%d') do n = n + digit end return n => :3
        redis.setresp(3) redis.call('HSET', 'h', 'f', 'v') return redis.call('HGETALL', 'h').map.f => v
        local list = {} for i = 1, 7990 do list[i] = 'x' .. i end return #cmsgpack.pack(unpack(list)) > 0 => :1"#;
    expect_scripts(&mut client, "", cases).await;

    let cases = r##"EVAL_RO "return redis.call('HLEN', 'h')" 0 => :1
        EVAL_RO "return redis.call('DEL', 'h')" 0 => -ERR Write commands are not allowed from read-only scripts...
        EVAL "#!lua flags=no-writes\nreturn redis.call('DEL', 'h')" 0 => -ERR Write commands are not allowed..."##;
    client.expect(cases).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_have_their_own_random_numbers() {
    let mut numbers = Vec::new();
    for _ in 0..2 {
        let (_server, mut client) = start().await;
        expect_scripts(&mut client, "", "math.randomseed(1) return math.random(1000) => :42").await;
        numbers.push(client.ask(&[b"EVAL", b"return math.random() .. math.random()", b"0"]).await);
    }
    assert_ne!(numbers[0], numbers[1]);
}

#[tokio::test(start_paused = true)]
async fn an_endless_script_times_out_and_changes_nothing() {
    let (mut server, mut client) = start().await;
    server.set_script_timeout(200);
    let cases = "while true do pcall(function() while true do end end) end => the time limit
        table.insert({}, -2 ^ 31, 1) => the time limit
        return ('a'):rep(99):find(('a*'):rep(50) .. 'b') => the time limit
        xpcall(function() while true do end end, function() while true do end end) => the time limit
        while true do coroutine.resume(coroutine.create(function() while true do end end)) end => the time limit";
    expect_scripts(&mut server.connect(), "redis.call('INCR', 'k')", cases).await;
    client.expect("DBSIZE => :0").await;
}

#[tokio::test(start_paused = true)]
async fn neither_garbage_nor_the_number_of_instructions_limits_a_script() {
    let (_server, mut client) = start().await;
    let cases = "local text, copy = ('x'):rep(1e6) for i = 1, 200 do copy = text .. i end return #copy => :1000003
        local t = {} for i = 1, 2500 do t[i] = i end for i = 1, 2499 do table.remove(t, 1) end return t => *1 :2500";
    expect_scripts(&mut client, "", cases).await;
}

#[tokio::test(start_paused = true)]
async fn scan_pages_through_stored_keys_and_those_of_the_script() {
    let (_server, mut client) = start().await;
    let write = |from, to| format!("for i = {from}, {to} do redis.call('SET', i, 1) end");
    let clear = "local cursor, seen = '0', 0 repeat local page = redis.call('SCAN', cursor, 'COUNT', 20) \
        assert(#page[2] < 45) cursor, seen = page[1], seen + #page[2] redis.call('DEL', 'k', unpack(page[2])) \
        until cursor == '0' return seen";

    // The script overwrites the last stored keys, adds 300, and then counts all keys while it deletes them.
    for (stored, first_written) in [(5_000, 4_900), (10, 5)] {
        let all_keys = stored + 300;
        let before = write(1, stored);
        let within = write(first_written, all_keys);
        let cases = format!("EVAL \"{before}\" 0 => $-1\nEVAL \"{within} {clear}\" 0 => :{all_keys}\nDBSIZE => :0");
        client.expect(&cases).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_that_runs_again_has_not_failed_and_its_script_writes_once() {
    let (_server, mut client) = start().await;

    // After a write of the same batch, the index of `SCAN` is not current.
    let cases = r#"SET other v => +OK
        EVAL "redis.call('INCR', 'n') pcall(redis.call, 'SCAN', 0) return redis.call('INCR', 'n')" 0 => :2
        SET other w => +OK
        MULTI => +OK
        INCR n => +QUEUED
        SCAN 0 MATCH n => +QUEUED
        INCR n => +QUEUED
        EXEC => *3 :3 *2 0 *1 n :4"#;
    client.expect(cases).await;

    // Each `SCAN` has two attempts. The `INCR` before it runs in both, and the one after it only in the second.
    let statistics = client.ask(&[b"INFO", b"commandstats"]).await;
    for start in ["cmdstat_scan:calls=4,", "cmdstat_incr:calls=6,"] {
        let line = statistics.lines().find(|line| line.starts_with(start));
        assert!(line.is_some_and(|line| line.ends_with("failed_calls=0")), "{start} {statistics}");
    }
}
