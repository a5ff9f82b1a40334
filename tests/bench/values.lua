-- A script for wrk: puts values of one size, each under a key of its own.
-- Arguments: a file from which the values are cut, their size, and a prefix for the keys.
local source, size, prefix
local count = 0

function init(arguments)
    source = assert(io.open(arguments[1], "rb")):read("*a")
    size, prefix = tonumber(arguments[2]), arguments[3]
end

function request()
    count = count + 1
    local first = math.random(#source - size)
    return wrk.format("PUT", "/raw/" .. prefix .. count, nil, source:sub(first, first + size - 1))
end

function done(summary)
    local errors = summary.errors
    io.write(string.format("RESULT %f %d\n", summary.requests / summary.duration * 1e6,
                           errors.connect + errors.read + errors.write + errors.status))
end
