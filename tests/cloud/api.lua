-- A mock of the cloud APIs that `cloud-address` uses. It records which of the machines n1 and n2 has the virtual IP.
-- A metadata path starts with the name of the requesting machine. In paginated lists the address is never on the
-- first page.
--
-- POST /test sets fields (`holder=n2 status=503`), and returns the number of changes since the previous call.

local address, state = "198.51.100.100", { holder = "n2", status = "200", changes = 0 }

local function other(machine) return machine == "n1" and "n2" or "n1" end

-- What each machine is called.
local function eni(machine) return "eni-" .. machine end
local function ip(machine) return "198.51.100.1" .. machine:sub(2) end
local function alias(machine)
    local ours = '{"ipCidrRange":"203.0.113.0/28"}'
    return state.holder == machine and ours .. ',{"ipCidrRange":"' .. address .. '/32"}' or ours
end

local function take(machine)
    state.holder, state.changes = machine, state.changes + 1
end

-- Each with what it answers; captures and the body are its arguments.
local metadata = {
    ["^/latest/api/token$"] = function() return "session" end,
    ["^/latest/meta%-data/placement/region$"] = function() return "eu-central-1" end,
    ["^/latest/meta%-data/mac$"] = function() return "02:00:00:00:00:01" end,
    ["^/latest/meta%-data/network/interfaces/macs/02:00:00:00:00:01/interface%-id$"] = eni,
    ["^/latest/meta%-data/network/interfaces/macs/02:00:00:00:00:01/subnet%-id$"] = function() return "subnet-1" end,
    ["^/metadata/identity/oauth2/token$"] = function() return '{"access_token":"secret"}' end,
    ["^/metadata/instance/network/interface/0/ipv4/ipAddress/0/privateIpAddress$"] = ip,
    ["^/computeMetadata/v1/instance/service%-accounts/default/token$"] = function() return '{"access_token":"secret"}' end,
    ["^/computeMetadata/v1/project/project%-id$"] = function() return "shop" end,
    ["^/computeMetadata/v1/instance/zone$"] = function() return "projects/1/zones/z" end,
    ["^/computeMetadata/v1/instance/name$"] = function(machine) return machine end,
    ["^/hetzner/v1/metadata/instance%-id$"] = function(machine) return machine:sub(2) end,
}

local api = {
    -- 120 floating IPs. Number 110 is the virtual IP, and the last one is 2001:db8:0:a::/64.
    ["^GET /v1/floating_ips$"] = function(_, _, query)
        local page = tonumber(query:match("%f[%w_]page=(%d+)") or 1)
        local size = math.min(tonumber(query:match("per_page=(%d+)") or 25), 50)
        local ours, items = { [110] = address, [120] = "2001:db8:0:a::/64" }, {}
        for id = (page - 1) * size + 1, math.min(page * size, 120) do
            local unused = id % 2 == 0 and ("2001:db8:%x::/64"):format(id) or "203.0.113." .. id
            local server = ours[id] and state.holder:match("%d") or "null"
            items[#items + 1] = ('{"id":%d,"ip":"%s","server":%s}'):format(id, ours[id] or unused, server)
        end
        return ('{"floating_ips":[%s],"meta":{"pagination":{"page":%d,"next_page":%s}}}'):format(
            table.concat(items, ","), page, page * size < 120 and page + 1 or "null")
    end,
    ["^POST /v1/floating_ips/(1[12]0)/actions/assign$"] = function(id, body)
        assert(id == (state.family == "6" and "120" or "110"))
        take("n" .. body:match('"server": (%d)'))
        return '{"action":{"id":1,"status":"running"}}'
    end,
    ["^GET /subscriptions/s/routes/r$"] = function()
        return '{"properties":{"addressPrefix":"' .. address .. '/32","nextHopIpAddress":"' .. ip(state.holder) .. '"}}'
    end,
    ["^PUT /subscriptions/s/routes/r$"] = function(_, body)
        take("n" .. body:match('"nextHopIpAddress": "198%.51%.100%.1(%d)"'))
        return "{}"
    end,
    ["^GET /compute/v1/projects/shop/zones/z/instances/(n%d)$"] = function(machine)
        return '{"networkInterfaces":[{"name":"nic0","fingerprint":"f' .. machine .. '","aliasIpRanges":[' ..
            alias(machine) .. "]}]}"
    end,
    -- An alias that another machine still has is refused, and so is a change that loses the others.
    ["^PATCH /compute/v1/projects/shop/zones/z/instances/(n%d)/updateNetworkInterface$"] = function(machine, body)
        local wants = body:find(address, 1, true)
        assert(body:find('"f' .. machine .. '"', 1, true) and body:find("203.0.113.0/28", 1, true))
        assert(not wants or state.holder ~= other(machine))
        state.operation = { waits = 0, machine = machine, wants = wants }
        return '{"name":"operation-1"}'
    end,
    -- The first wait returns early, as the real one may. The change takes effect with the second.
    ["^POST /compute/v1/projects/shop/zones/z/operations/operation%-1/wait$"] = function()
        local it = state.operation
        it.waits = it.waits + 1
        if it.waits == 1 then return '{"status":"RUNNING"}' end
        if it.wants then take(it.machine) elseif state.holder == it.machine then state.holder = "nobody" end
        return '{"status":"DONE"}'
    end,
    -- EC2 has one path for all.
    ["^POST /$"] = function(_, body)
        local action = body:match("Action=(%w+)")
        local new = body:match("NetworkInterfaceId=eni%-(n%d)")
        if new then take(new) end
        local holder = "<networkInterfaceId>" .. eni(state.holder) .. "</networkInterfaceId>"
        -- Another VPC of the account has the same address.
        local is_narrow = body:find("Name=subnet-id", 1, true) and body:find("=subnet-1", 1, true)
        local elsewhere = is_narrow and "" or "<item><networkInterfaceId>eni-staging</networkInterfaceId></item>"
        local content = {
            DescribeNetworkInterfaces = "<networkInterfaceSet><item>" .. holder .. "</item>" .. elsewhere ..
                "</networkInterfaceSet>",
            DescribeRouteTables = "<routeTableSet><item><routeSet><item><destinationCidrBlock>" .. address ..
                "/32</destinationCidrBlock>" .. holder .. "</item></routeSet></item></routeTableSet>",
        }
        -- A filtered page may be empty. The match is on the second of three pages.
        local page = tonumber(body:match("NextToken=(%d)") or 1)
        if content[action] then
            local empty = content[action]:match("^<%w+"):gsub("$", "/>")
            local token = page < 3 and "<nextToken>" .. page + 1 .. "</nextToken>" or ""
            content[action] = (page == 2 and content[action] or empty) .. token
        end
        return "<" .. action .. "Response>" .. (content[action] or "<return>true</return>") .. "</" .. action .. "Response>"
    end,
}

local function respond(method, path, query, body)
    if path == "/test" then
        for key, value in body:gmatch("(%w+)=(%w+)") do state[key] = value end
        local changes = state.changes
        state.changes = 0
        return "200", changes
    end
    local machine, rest = path:match("^/(n%d)(/.*)$")
    if machine then
        for pattern, found in pairs(metadata) do
            if rest:match(pattern) then return "200", found(machine) end
        end
    elseif state.status ~= "200" then
        if path ~= "/" then return state.status, '{"error": {"message":\n "not now"}}' end
        return state.status, "<Response><Errors><Error><Code>Unavailable</Code><Message>not now</Message></Error></Errors></Response>"
    end
    if state.deleted and path:find("/instances/" .. state.deleted, 1, true) then return "404", "no such machine" end
    for pattern, found in pairs(api) do
        local capture = (method .. " " .. path):match(pattern)
        if capture then return "200", found(capture, body, query) end
    end
    return "404", method .. " " .. path
end

core.register_service("cloud", "http", function(applet)
    local status, text = respond(applet.method, applet.path, applet.qs or "", applet:receive())
    local given = applet.headers.authorization
    local needs_token = applet.path:match("^/[^/]+/") and not applet.path:match("^/n%d/")
    if needs_token and (given and given[0]) ~= "Bearer secret" then status, text = "401", "no token" end
    if status == "0" then core.sleep(20) end
    text = tostring(text)
    applet:set_status(status == "0" and 200 or tonumber(status))
    applet:add_header("content-length", #text)
    applet:start_response()
    applet:send(text)
end)
