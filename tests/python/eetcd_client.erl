%% The Erlang side of eetcd_in_erlang.py. Each match is an assertion.
-module(eetcd_client).
-export([main/1]).

main([Case | Endpoints]) ->
    {ok, _} = application:ensure_all_started(eetcd),
    {ok, _} = eetcd:open(kapu, Endpoints),
    run(Case),
    halt(0).

run("locks") ->
    Lease = grant(600),
    {ok, #{key := Key}} = eetcd_lock:lock(kapu, <<"a">>, Lease),
    {ok, #{'TTL' := 600}} = eetcd_lease:keep_alive_once(kapu, Lease),
    {ok, #{keys := [Key]}} = eetcd_lease:time_to_live(kapu, Lease, true),
    {ok, _} = eetcd_lock:unlock(kapu, Key),
    {ok, #{keys := []}} = eetcd_lease:time_to_live(kapu, Lease, true),
    {ok, _} = eetcd_lease:revoke(kapu, Lease),
    {error, {grpc_error, #{'grpc-message' := <<"etcdserver: requested lease not found">>}}} =
        eetcd_lease:revoke(kapu, Lease),
    {ok, #{members := [_, _, _]}} = eetcd_cluster:member_list(kapu);
run("election") ->
    {ok, Campaign} = eetcd_election:campaign_request(kapu, <<"e">>, grant(600), <<"one">>),
    {ok, #{campaign := Leader}} = receive Won -> eetcd_election:campaign_response(Campaign, Won) end,
    {ok, Observer = #{leader := #{value := <<"one">>}}} = eetcd_election:observe(kapu, <<"e">>, 60000),
    {ok, _} = eetcd_election:proclaim(kapu, Leader, <<"two">>),
    {ok, #{leader := #{value := <<"two">>}}} = receive News -> eetcd_election:observe_stream(Observer, News) end,
    {ok, _} = eetcd_election:resign(kapu, Leader),
    {ok, #{leader := election_no_leader}} = eetcd_election:observe(kapu, <<"e">>, 500);
%% Holds locks until its standard input ends.
run("hold") ->
    lists:foreach(fun hold/1, lists:seq(1, 16)),
    io:format("held~n"),
    eof = io:get_line("").

hold(Number) ->
    Lease = grant(12),
    {ok, _} = eetcd_lease:keep_alive(kapu, Lease),
    {ok, _} = eetcd_lock:lock(kapu, <<"held/", (integer_to_binary(Number))/binary>>, Lease).

grant(Seconds) ->
    {ok, #{'ID' := Lease}} = eetcd_lease:grant(kapu, Seconds),
    Lease.
