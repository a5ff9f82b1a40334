-- The core workloads of YCSB (Cooper et al., 2010) for wrk:
--   wrk -s ycsb.lua URL -- LETTER KEYS VALUE.
-- VALUE is in base64. Prints: RESULT <requests/s> <p99 us> <errors>

local keys, body, workload, head
local read_key -- in workload F: the key that has been read, and is written next
local inserted = 0

-- A rank from 0, whose probability falls as 1/rank: Zipf's law.
local function rank()
    return math.floor(keys ^ math.random()) - 1
end

-- Neighbouring numbers get keys that are far apart; both constants are primes.
-- ycsb.py does the same.
local function key_of(number)
    return string.format("user%010d", number * 7919 % 1000003)
end

local function get(target)
    return "GET /kv/" .. target .. head .. "\r\n"
end

local function put(key, fields)
    return "PUT /kv/" .. key .. head .. (fields or "") ..
               "Content-Length: " .. #body .. "\r\n\r\n" .. body
end

local function read() return get(key_of(rank())) end
local function update() return put(key_of(rank())) end

local function insert()
    inserted = inserted + 1
    return put(key_of(keys + inserted - 1))
end

-- Leaves out the last 1,000 inserts, which may still be on their way.
local function read_latest()
    return get(key_of(math.max(keys + inserted - 1000 - rank(), 0)))
end

local function scan()
    return get("range?start=" .. key_of(rank()) .. "&limit=" .. math.random(100))
end

-- wrk cannot pass a response on to a request, so the condition is only that the key exists.
local function read_to_modify()
    read_key = key_of(rank())
    return get(read_key)
end

-- The share of the first kind of operation, and both kinds.
local WORKLOADS = {
    A = { 0.5, read, update }, B = { 0.95, read, update }, C = { 1, read },
    D = { 0.95, read_latest, insert }, E = { 0.95, scan, insert },
    F = { 0.5, read, read_to_modify },
}

function init(arguments)
    workload, keys = WORKLOADS[arguments[1]], tonumber(arguments[2])
    body = '{"value":"' .. arguments[3] .. '"}'
    head = " HTTP/1.1\r\n"
    for name, value in pairs(wrk.headers) do
        head = head .. name .. ": " .. value .. "\r\n"
    end
end

function request()
    if read_key then
        local key = read_key
        read_key = nil
        return put(key, "If-Match: *\r\n")
    end
    return workload[math.random() < workload[1] and 2 or 3]()
end

function done(summary, latency, _)
    local errors = summary.errors
    io.write(string.format("RESULT %.0f %.0f %d\n", summary.requests / summary.duration * 1e6,
                           latency:percentile(99),
                           errors.connect + errors.read + errors.write + errors.status))
end
