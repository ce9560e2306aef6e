"""`check_services`, which tests gRPC services with drawn requests. It uses only the network layer.

Most handlers first look something up, and refuse a request that names nothing. Random requests never get behind that
look-up. So the check learns names from the calls that a service accepts, and sends them in later requests. It makes one
call at a time, and all its choices come from one generator, so that a seed repeats a run.

The calls are made in this order:

1. `stages` plans the next call: empty requests, known requests, rounds of drawn requests, and empty requests again.
2. If the call meets a new bug, `exploring` shrinks it next, while the service has the state that the bug needs.
3. If the call is accepted and shows something new, `exploring` repeats it with one change at a time. The unchanged
   fields pass the look-up, and carry a harmful value to the code behind it. Steps 2 and 3 apply to these calls too.

Each module imports only modules that stand below it here. Only the first three do I/O.

    checking    the entry point: its arguments, the server and the channel
    exploring   follows each planned call with shrinking or variations
    caller      makes a call, and records its outcome
    report      the text of the findings, and of what is untested
    program     writes a script as Python
    shrinking   simpler versions of a script
    scripts     finds a call's script: the earlier calls that it depends on, and the call itself
    stages      the order of the planned calls
    varying     copies of a request with one change each
    drawing     random requests
    extremes    the values that handlers often forget
    memory      the values that `known=` and accepted calls have shown
    calls       the record of a call
    names       finds and replaces the texts and ids in messages
    schema      questions about methods, messages and fields

Each call has its number in the metadata `check-services-call`. Fields match known values by their message type or by
the last word of their names, as `id` and `poll_id` do. A varied field is unset, or gets empty or long text, quotes, a
null character, the limits of integers, NaN, an unknown enum number or a wrong `FieldMask`. If a method refuses a
repeat, the check tries an unused text or id, or first repeats an earlier call. A method that has hung three times gets
no more calls. A stream of replies is left after 50 replies or the timeout, and one reply counts as OK.
"""
