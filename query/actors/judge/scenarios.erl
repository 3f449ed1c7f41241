%% Runs the scenarios of judge.py with the supervisors of Erlang/OTP, and prints their events. It needs a single scheduler.
-module(scenarios).
-export([main/0, init/1, start_worker/1, worker/1]).

main() ->
    logger:set_primary_config(level, none),
    process_flag(trap_exit, true),
    % A process that waits for a module to load would look idle.
    ok = code:ensure_modules_loaded([supervisor, gen_server, proc_lib, sys, erl_error, erl_features, sets, timer]),
    ets:new(state, [named_table, public]),
    ets:new(events, [named_table, public, ordered_set]),
    lines(),
    halt().

lines() ->
    case io:get_line("") of
        eof -> ok;
        Line -> run([word(Word) || Word <- string:lexemes(Line, " \n")]), lines()
    end.

word(Word) ->
    try list_to_integer(Word) catch error:badarg -> list_to_atom(Word) end.

run(Words) ->
    {Tree, [_Count | Actions]} = supervisor(Words),
    Root = case supervisor:start_link(?MODULE, Tree) of {ok, Pid} -> Pid; {error, _} -> spawn(fun() -> ok end) end,
    settle(Root),
    act(Root, Actions),
    Monitor = monitor(process, Root),
    exit(Root, shutdown),
    receive {'DOWN', Monitor, _, _, _} -> ok end,
    io:format("~s~n", [[Text || {_, Text} <- ets:tab2list(events)]]),
    [ets:delete_all_objects(Table) || Table <- [state, events]].

supervisor([Strategy, Intensity, Count | Words]) ->
    {Children, Rest} = lists:mapfoldl(fun(_, Left) -> child(Left) end, Words, lists:seq(1, Count)),
    {{#{strategy => Strategy, intensity => Intensity, period => 3600}, Children}, Rest}.

child([Name, Restart, supervisor | Words]) ->
    {Tree, Rest} = supervisor(Words),
    {#{id => Name, restart => Restart, type => supervisor, start => {supervisor, start_link, [?MODULE, Tree]}}, Rest};
child([Name, Restart, Kind, Refusals | Rest]) ->
    ets:insert(state, {{refusals, Name}, Refusals}),
    Shutdown = case Kind of graceful -> infinity; brutal -> brutal_kill end,
    {#{id => Name, restart => Restart, shutdown => Shutdown, start => {?MODULE, start_worker, [Name]}}, Rest}.

init(Tree) -> {ok, Tree}.

start_worker(Name) -> proc_lib:start_link(?MODULE, worker, [Name]).

worker(Name) ->
    process_flag(trap_exit, true),
    case ets:update_counter(state, {refusals, Name}, -1) >= 0 of
        true -> record(refuse, Name), proc_lib:init_fail({error, refused}, {exit, normal});
        false -> record(start, Name)
    end,
    ets:insert(state, {{pid, Name}, self()}),
    proc_lib:init_ack({ok, self()}),
    receive
        {'EXIT', _, Reason} -> record(stop, Name), exit(Reason);
        crash -> error(crash);
        Reason -> exit(Reason)
    end.

act(_, []) -> ok;
act(Root, [Name, Action, Refusals | Rest]) ->
    ets:insert(state, {{refusals, Name}, Refusals}),
    [case Action of kill -> exit(Pid, kill); _ -> Pid ! Action end || {_, Pid} <- ets:lookup(state, {pid, Name})],
    settle(Root),
    act(Root, Rest).

%% Waits until 300 scheduler rounds have passed without an event, and records the number of processes in the tree.
settle(Root) ->
    Seen = ets:info(events, size),
    [erlang:yield() || _ <- lists:seq(1, 300)],
    case ets:info(events, size) of
        Seen -> record(alive, case is_process_alive(Root) of true -> count(Root); false -> 0 end);
        _ -> settle(Root)
    end.

count(Supervisor) ->
    Children = supervisor:which_children(Supervisor),
    1 + lists:sum([case Type of supervisor -> count(Pid); worker -> 1 end || {_, Pid, Type, _} <- Children, is_pid(Pid)]).

record(Event, Value) ->
    Text = [atom_to_list(Event), $:, if is_atom(Value) -> atom_to_list(Value); true -> integer_to_list(Value) end, $\s],
    ets:insert(events, {erlang:unique_integer([monotonic]), Text}).
