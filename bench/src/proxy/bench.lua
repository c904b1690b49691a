-- The script of the Lua workloads in traffic.rs.

local body = assert(io.open("body.txt")):read("a")

local function site(txn)
    return txn.http:req_get_headers()["host"][0]:match("^[^.]+")
end

core.register_fetches("site", site)

core.register_action("classify", { "http-req" }, function(txn)
    txn:set_var("txn.site", site(txn))
end)

core.register_service("respond", "http", function(applet)
    applet:set_status(200)
    applet:add_header("content-type", "text/html")
    applet:add_header("content-length", #body)
    applet:add_header("x-lua", applet.method)
    applet:start_response()
    applet:send(body)
end)
