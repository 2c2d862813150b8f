"""Runs the same Lua scripts on a node and on Redis: fixed cases, and random input for the libraries."""

import json
import random
import re
from collections.abc import Iterator

from commands import Command
from replies import Connection
from resp import Reply

CASES_PER_LIBRARY = 40

# One script per line. An indented line continues the previous one.
FIXED = r"""
return {1, 2.9, -2.9, 1e30, 0/0, 'a', true, false, {{}}, nil, 5}
return {{map = {a = 1}}, {set = {a = true}}, {double = 3.5}, {double = 0.1}, {double = 1/0}, {big_number = '12'}}
return {{verbatim_string = {format = 'md', string = 'a'}}, {ok = 'a\r\nb'}, {err = 'A b'}, {1, ok = 2}, _G, cjson.null}
return redis.status_reply(string.rep('x', 2000))
local list = {} for _ = 1, 100 do list = {list} end return list
return {redis.error_reply('-LIMIT x'), redis.error_reply('x'), redis.error_reply('A b\n'), redis.error_reply(1)}
redis.setresp(3) return {true, false, redis.call('GET', 'none') == nil}
redis.setresp(3) redis.call('HSET', 'h', 'f', 1) return {redis.call('HGETALL', 'h'), redis.call('HGETALL', 'h').map.f}
redis.setresp(3) redis.call('SADD', 's', 'm') return {redis.call('SMEMBERS', 's'), redis.call('SMEMBERS', 's').set.m}
redis.setresp(3) return redis.call('INFO', 'cluster').verbatim_string.format
redis.setresp(4)
redis.call('MSET', 1, 0.1, 2, 1e17, 3, 2^53, 4, -1e-7, 5, 1/0, 6, 0) return redis.call('MGET', 1, 2, 3, 4, 5, 6)
return redis.call('GET')
return redis.call()
return redis.call('GET', {})
return redis.call('NOSUCH')
return redis.call('MULTI')
return {redis.acl_check_cmd('set', 'a', 1), pcall(redis.acl_check_cmd, 'nosuch')}
return {redis.set_repl(redis.REPL_ALL), redis.replicate_commands(), type(redis.REDIS_VERSION_NUM), type(redis)}
redis.set_repl(4)
redis.log(redis.LOG_DEBUG, 'a', 1, {}) return {pcall(redis.log, 9, 'a')}
return redis.sha1hex()
error({err = 'MINE a'})
error(nil)
return {xpcall(function() error('a', 0) end, function(why) return why .. 'b' end)}
return {xpcall(function() return 1, 2 end, error)}
return {getmetatable({}) == nil, getmetatable(setmetatable({}, {1}))[1], getmetatable('').__index.len('ab')}
return {loadstring('return ARGV, 1 + 1') ~= nil, loadstring('return 1 + 1')(), loadstring('(') == nil}
local next = coroutine.wrap(function(a) coroutine.yield(redis.call('PING')) return a end) return {next(5), next()}
return {coroutine.resume(coroutine.create(function() error('a', 0) end))}
return {type(collectgarbage('count')), collectgarbage(), type(gcinfo()), rawget(_G, 'nosuch') == nil, type(_G.cjson)}
return table.foreachi({5, 6}, function(index, value) if index == 2 then return value end end)
math.randomseed(-7) return {tostring(math.random()), math.random(10), math.random(-5, 5000)}
return {('a.b'):find('.', 1, true), ('a\0b'):find('\0b'), ('abc'):find('', 10),
    ('abc'):find('b', -2), string.find(12, 2)}
return {('abc'):gsub('%w', '%0%0', 2)}
return {('abc'):gsub('()(b)', function(at, text) return at .. text end)}
return {('abc'):gsub('.', {a = true})}
return {('abc'):gsub('b', '%2')}
return {('a b'):rep(0), ('ab'):rep(2.9), ('ab'):rep(-1), ('THE (quick) fox'):find('%((%a+)%)')}
return {cjson.encode({}), cjson.encode({{}, {a = cjson.null}}), cjson.encode({[1] = 1, [4] = 4}),
    cjson.encode('\127/\1\255')}
return {cjson.encode({1e14, 1e15, 0.1, 1/3, 1e-5, 123456789012345678, -1 * 0}),
    cjson.encode({[1.5] = 1}), cjson.encode(nil)}
return cjson.encode({[1] = 1, [20] = 1})
return cjson.encode({[true] = 1})
return cjson.encode(type)
return cjson.encode(1/0)
local a, b, c = cjson.encode_sparse_array(true) local text = cjson.encode({[20] = 1})
    cjson.encode_sparse_array(false) return {a, b, c, text}
cjson.encode_invalid_numbers('null') local text = cjson.encode({0/0}) return {text, cjson.encode_invalid_numbers(false)}
cjson.encode_max_depth(1) local _, why = pcall(cjson.encode, {{}}) return {why, cjson.encode_max_depth(1000)}
cjson.decode_max_depth(1) local _, why = pcall(cjson.decode, '[[]]') return {why, cjson.decode_max_depth(1000)}
cjson.decode_invalid_numbers(false) local _, why = pcall(cjson.decode, '01') return {why,
    cjson.decode_invalid_numbers('on')}
return cmsgpack.pack(nil, true, {}, {1, 2}, {a = {}}, {[2] = 1}, type, 1/0, 0.5, 0.1, 2^63, -2^63,
    ('x'):rep(32), ('x'):rep(256))
local list = {} for i = 1, 16 do list[i] = i end return cmsgpack.pack(list, ('x'):rep(65536))
local list = {} list[1] = list return cmsgpack.pack(list)
local data = cmsgpack.pack(1, 'a', 3) return {{cmsgpack.unpack_one(data)},
    {cmsgpack.unpack_limit(data, 2, 1)}, {cmsgpack.unpack(data)}}
return cmsgpack.unpack_one('a', 2)
return {bit.band(7), bit.bor(1, 2, 4, '8'), bit.bxor(1, 3), bit.tohex(255, -2), bit.tohex(-1), bit.tobit(2^40 + 1.5)}
return bit.band()
return {struct.unpack('Bc0s', '\2abc\0')}
return struct.unpack('b', 'a', 0)
"""
FIRST_LINES = ["#!lua", "#!lua flags=no-writes", "#!lua flags=allow-oom,no-cluster", "#!lua flags=x", "#!lua a", "#!js"]

PATTERNS = """local text, pattern, all = ARGV[1], ARGV[2], {}
for one, other in text:gmatch(pattern) do all[#all + 1] = {one, other} end
return {all, {text:find(pattern, ARGV[3])}, {text:match(pattern)}, {text:gsub(pattern, '<%1%%>')},
    {text:gsub(pattern, function(first) return first ~= 'a' and '[' .. first .. ']' end, 3)}}"""
PATTERN_ITEMS = (
    "a a b . %a %d %s %W %p %z [ab] [^a] [a-c%d] []] [%]-] * * + - - ? (.) (a*) (%w+) () ( ) %1 %b() %f[%w] ^ $ % ["
)
# Numbers become text, because a reply would drop their fractions.
JSON = "local value = cjson.decode(ARGV[1]) return type(value) == 'number' and tostring(value) or cjson.encode(value)"
JSON_PIECES = r'[ ] { } , : " "a" \ \n \u00e4 \ud83d \ude00 \x 1 0 - + . e5 E 0x1f, nan -inf true null'
MSGPACK = "return cmsgpack.pack(cmsgpack.unpack(cmsgpack.pack(tonumber(ARGV[1]), cjson.decode(ARGV[2]))))"
STRUCT = """local data = struct.pack(ARGV[1], unpack(ARGV, 2))
local values = {struct.unpack(ARGV[1], data)}
for index, value in ipairs(values) do values[index] = tostring(value) end
return {data, values, (pcall(struct.size, ARGV[1])) and struct.size(ARGV[1])}"""
STRUCT_ITEMS = "b B h H l L T i I i1 I2 i3 I7 i8 f d x c c2 s < > > ! !2 !4 !3 i33 ?"
BIT = "return bit[ARGV[1]](ARGV[2], ARGV[3])"
BIT_NAMES = "tobit tohex bnot bswap band bor bxor lshift rshift arshift rol ror"


def random_json(rng: random.Random, depth: int = 0) -> object:
    """An object has one member, because their order is not defined."""
    match rng.randrange(6 if depth < 3 else 4):
        case 0:
            return rng.choice([True, False, rng.randrange(-200, 200)])
        case 1 | 2:
            return rng.uniform(-10, 10) * 10 ** rng.randrange(-9, 20)
        case 3:
            return "".join(rng.choices('ab"/\\\n\x01ä😀', k=rng.randrange(5)))
        case 4:
            return [random_json(rng, depth + 1) for _ in range(rng.randrange(4))]
        case _:
            return {rng.choice(["", "a", "1"]): random_json(rng, depth + 1)}


def random_cases(rng: random.Random) -> Iterator[list[str]]:
    """Each case is a script and its arguments."""

    def joined(items: str, most: int) -> str:
        return "".join(rng.choices(items.split(), k=rng.randint(0, most)))

    def number() -> str:
        return str(rng.choice([1, -1]) * 2 ** rng.choice([0, 5, 7, 8, 15, 16, 31, 32, 40]) + rng.choice([0, -1, 0.5]))

    for _ in range(CASES_PER_LIBRARY):
        text = "".join(rng.choices("aaabb1 ()]-\0", k=rng.randrange(9)))
        yield [PATTERNS, text, joined(PATTERN_ITEMS, 4), str(rng.randint(-3, 4))]
        yield [JSON, json.dumps(random_json(rng), ensure_ascii=rng.random() < 0.5)]
        yield [JSON, joined(JSON_PIECES, 5)]
        yield [MSGPACK, number(), json.dumps(random_json(rng))]
        yield [STRUCT, joined(STRUCT_ITEMS, 5), *(number() for _ in range(5))]
        yield [BIT, rng.choice(BIT_NAMES.split()), number(), str(rng.randint(-40, 40))]


def commands(seed: int) -> Iterator[Command]:
    fixed = ([script] for script in re.split(r"\n(?! )", FIXED.strip()))
    for script, *arguments in [*fixed, *random_cases(random.Random(seed))]:
        yield [word.encode() for word in ("EVAL", script, "0", *arguments)]
    for line in ["", *FIRST_LINES]:
        for call in ("'GET', KEYS[1]", "'SET', KEYS[1], 1"):
            for name in (b"EVAL", b"EVAL_RO"):
                yield [name, f"{line}\nreturn redis.call({call})".encode(), b"1", b"k"]
    sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
    yield [b"SCRIPT", b"LOAD", b"return 1"]
    for words in (f"EVALSHA_RO {sha} 0", "SCRIPT KILL", "SCRIPT FLUSH x", "SCRIPT FLUSH ASYNC", f"EVALSHA_RO {sha} 0"):
        yield words.encode().split()


def without_details(reply: Reply) -> Reply:
    """Removes what the documentation allows to differ in an error: its position, and how it names an argument."""
    if reply.kind != "-":
        return reply
    text = re.sub(rb" script: [0-9a-f]{40}.*|\b(user_script|libraries):\d+: ", b"", reply.content)
    text = re.sub(rb"(Unknown Redis command called from script).*", rb"\1", text)
    if re.search(rb"expected, got|error converting", text):
        return Reply("-", b"an argument has the wrong type")
    return Reply("-", re.sub(rb"bad argument #\d+ to '.*?' \((.*)\)", rb"\1", text))


def compare_scripts(seed: int, redis: Connection, node: Connection) -> tuple[int, list[str]]:
    """Returns the number of commands, and the differences."""
    sent = [[b"FLUSHALL"], *commands(seed)]
    replies = zip(sent, redis.pipeline(sent), node.pipeline(sent), strict=True)
    return len(sent), [
        f"seed {seed}: {command!r:.900}\nRedis:     {expected!r:.700}\nrumormill: {actual!r:.700}"
        for command, expected, actual in replies
        if without_details(expected) != without_details(actual)
    ]
