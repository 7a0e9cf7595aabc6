-- The load of the HTTP comparison, identical for every server. Sends the requests of a file in order (a Zipf sequence),
-- each thread from its own offset. A line is the path of a GET, or the path and body of a POST. Requests are formatted
-- in advance to minimize wrk's own CPU usage.
--
-- wrk … -s wrk.lua URL -- FILE

local threads = 0

function setup(thread)
  thread:set("number", threads)
  threads = threads + 1
end

function init(args)
  requests = {}
  local known = {}
  for line in io.lines(args[1]) do
    local request = known[line]
    if not request then
      local path, body = line:match("^(%S+) (.+)$")
      if body then
        request = wrk.format("POST", path, { ["Content-Type"] = "application/json" }, body)
      else
        request = wrk.format("GET", line)
      end
      known[line] = request
    end
    requests[#requests + 1] = request
  end
  count = #requests
  at = number * 7919 % count
end

function request()
  at = at + 1
  if at > count then
    at = 1
  end
  return requests[at]
end

-- One line of JSON: times in microseconds.
function done(summary, latency)
  local errors = summary.errors
  io.write(string.format(
    '\n{"requests":%d,"duration_us":%d,"p50_us":%d,"p99_us":%d,"errors":%d}\n',
    summary.requests, summary.duration, latency:percentile(50), latency:percentile(99),
    errors.connect + errors.read + errors.write + errors.status + errors.timeout))
end
