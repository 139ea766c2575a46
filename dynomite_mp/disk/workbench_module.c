/* A module for the workbench (Valkey, or Redis 7 and later) that lets a script use keys that are still on disk.
 *
 * A command filter sees every command that a script calls. If the command names a key that the script has not used yet,
 * the filter pauses the script and sends a request to the store over a socket:
 *
 *     module --> store    [database, number of keys, the new keys..., the command's words...]
 *     store --> module    any number of commands, such as RESTORE; the module executes and answers each
 *     store --> module    RESUME, or RESUME reply: the script gets that reply, and its command is not executed
 *                         RESUME WRITE: the store wants to execute this write itself; see write_command
 *
 * All messages are RESP. The filter also asks about a command whose name is an argument of the module, and about every
 * command with keys after DYNOMITE.BEGIN ALL. script_calls.py is the other end of the socket.
 *
 * The server also preloads this file (LD_PRELOAD), so that the store can set the time of a transaction.
 *
 *     loadmodule FILE SOCKET_FD COUNTER_FD MARKER_BEFORE MARKER_AFTER COMMAND_NAME...
 *
 * This file is C because the server loads it, and the server has no Python. It declares the few functions of the stable
 * module API that it needs, so that building it needs no header of a server.
 */

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/mman.h>
#include <sys/select.h>
#include <time.h>
#include <unistd.h>

typedef struct Context Context;
typedef struct String String;
typedef struct Reply Reply;
typedef struct Filtered Filtered;
typedef struct Dict Dict;
typedef int (*Handler)(Context *, String **, int);

#define API(X) \
    X(void, SetModuleAttribs, (Context *, const char *, int, int)) \
    X(int, CreateCommand, (Context *, const char *, Handler, const char *, int, int, int)) \
    X(void *, RegisterCommandFilter, (Context *, void (*)(Filtered *), int)) \
    X(int, SubscribeToKeyspaceEvents, (Context *, int, int (*)(Context *, int, const char *, String *))) \
    X(int, GetServerVersion, (void)) \
    X(int, GetContextFlags, (Context *)) \
    X(int, CommandFilterArgsCount, (Filtered *)) \
    X(String *, CommandFilterArgGet, (Filtered *, int)) \
    X(int, CommandFilterArgReplace, (Filtered *, int, String *)) \
    X(int, CommandFilterArgInsert, (Filtered *, int, String *)) \
    X(long long, Milliseconds, (void)) \
    X(int *, GetCommandKeys, (Context *, String **, int, int *)) \
    X(Context *, GetDetachedThreadSafeContext, (Context *)) \
    X(int, GetSelectedDb, (Context *)) \
    X(int, SelectDb, (Context *, int)) \
    X(Reply *, Call, (Context *, const char *, const char *, ...)) \
    X(int, Replicate, (Context *, const char *, const char *, ...)) \
    X(const char *, CallReplyProto, (Reply *, size_t *)) \
    X(void, FreeCallReply, (Reply *)) \
    X(int, ReplyWithCallReply, (Context *, Reply *)) \
    X(int, ReplyWithSimpleString, (Context *, const char *)) \
    X(int, ReplyWithError, (Context *, const char *)) \
    X(int, ReplyWithLongLong, (Context *, long long)) \
    X(int, ReplyWithArray, (Context *, long)) \
    X(int, ReplyWithStringBuffer, (Context *, const char *, size_t)) \
    X(int, ReplyWithNull, (Context *)) \
    X(String *, CreateString, (Context *, const char *, size_t)) \
    X(void, FreeString, (Context *, String *)) \
    X(const char *, StringPtrLen, (const String *, size_t *)) \
    X(int, StringToLongLong, (const String *, long long *)) \
    X(Dict *, CreateDict, (Context *)) \
    X(void, FreeDict, (Context *, Dict *)) \
    X(int, DictSet, (Dict *, String *, void *)) \
    X(int, DictDel, (Dict *, String *, void *)) \
    X(void *, Alloc, (size_t)) \
    X(void, Free, (void *))

#define DECLARE(result, name, parameters) static result(*name) parameters;
API(DECLARE)

enum { OK, FAILED };
enum { DATABASES = 16 }; /* as in layout.py */
enum { IN_MULTI = 1 << 1, REDIS_7_2 = 0x070200 };
enum { WRITE_EVENTS = 0x5fc }; /* generic, string, list, set, hash, sorted set, expired and stream */

static volatile struct {
    uint64_t scripts;   /* odd while a script runs */
    int64_t loading_ns; /* CPU time of the pauses that have loaded keys */
} *counters;            /* shared with heartbeat.pyx */
static char *marker_before, *marker_after;
static FILE *from_store, *to_store;
static Context *own_context;
static char **reported_names; /* commands whose words the store wants to see; NULL ends the list */

static struct {
    Dict *loaded_keys; /* of `database`; NULL while no script runs */
    int database;
    int reports_all; /* the store wants the words of every command that has keys */
    int is_paused;   /* the commands that the filter sees are the store's */
    int is_marked;   /* the current command has changed a key */
    int has_expired; /* its last event was an expiry */
    String *reply;   /* what the store has answered in place of the current command */
} script;

/* ---- the clock */

static _Thread_local long long fixed_ms; /* 0: the clock runs */
static _Thread_local long long told_ms;  /* its value at the server's last reading */
static long long transaction_ms;         /* its value when the current EXEC began */

/* Replaces the function of the C library. The server has no setting or module call for the time of a transaction. */
int gettimeofday(struct timeval *now, void *zone) {
    struct timespec exact = {fixed_ms / 1000, fixed_ms % 1000 * 1000000};
    if (!(told_ms = fixed_ms)) clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec;
    now->tv_usec = exact.tv_nsec / 1000;
    return 0;
}

/* DYNOMITE.CLOCK ms: stops the clock at that Unix time, or lets it run again for 0. */
static int clock_command(Context *context, String **words, int count) {
    enum { PAUSE_US = 50, PAUSES_MOST = 100 };
    if (!script.is_paused) transaction_ms = fixed_ms;
    if (count != 2 || StringToLongLong(words[1], &fixed_ms) != OK) return ReplyWithError(context, "ERR syntax error");
    /* Valkey reads the clock at most once in a millisecond, and adds the time since then. */
    for (int pauses = 0; fixed_ms && (Milliseconds() != fixed_ms || told_ms != fixed_ms); pauses++) {
        if (pauses == PAUSES_MOST) return ReplyWithError(context, "ERR the server has not preloaded its module");
        usleep(PAUSE_US);
    }
    return ReplyWithSimpleString(context, "OK");
}

/* ---- the socket */

/* Without the store a script can neither continue nor be undone. The store's journal has none of its writes. */
static void require(int condition) {
    if (!condition) _exit(1);
}

static size_t read_length(char kind) {
    char line[32];
    require(fgets(line, sizeof line, from_store) && line[0] == kind);
    return strtoull(line + 1, NULL, 10);
}

static String *read_string(void) {
    size_t size = read_length('$');
    char *bytes = Alloc(size + 2);
    require(fread(bytes, 1, size + 2, from_store) == size + 2);
    String *string = CreateString(NULL, bytes, size);
    Free(bytes);
    return string;
}

static void write_strings(String **strings, int count) {
    for (int i = 0; i < count; i++) {
        size_t size;
        const char *bytes = StringPtrLen(strings[i], &size);
        fprintf(to_store, "$%zu\r\n", size);
        fwrite(bytes, 1, size, to_store);
        fputs("\r\n", to_store);
    }
}

static int is_word(const String *string, const char *word) {
    size_t size;
    const char *bytes = StringPtrLen(string, &size);
    return size == strlen(word) && !strcasecmp(bytes, word);
}

/* Returns the database that a valid SELECT names, and -1 for any other command. */
static int selected_by(String **words, int count) {
    long long number;
    if (count != 2 || !is_word(words[0], "select") || StringToLongLong(words[1], &number) != OK) return -1;
    return number >= 0 && number < DATABASES ? (int)number : -1;
}

/* Executes a command of the store. Call() writes nothing to the append-only file, and keeps no SELECT. */
static void execute(String **words, int count) {
    int database = selected_by(words, count);
    if (database >= 0) {
        SelectDb(own_context, database);
        fputs("+OK\r\n", to_store);
        return;
    }
    size_t size;
    Reply *reply = Call(own_context, StringPtrLen(words[0], NULL), "v", words + 1, (size_t)count - 1);
    require(reply != NULL);
    const char *bytes = CallReplyProto(reply, &size);
    fwrite(bytes, 1, size, to_store);
    FreeCallReply(reply);
}

static void serve_until_resumed(void) {
    for (script.is_paused = 1; script.is_paused;) {
        require(fflush(to_store) == 0);
        int count = (int)read_length('*');
        String **words = Alloc(count * sizeof *words);
        for (int i = 0; i < count; i++) words[i] = read_string();
        if (is_word(words[0], "resume")) {
            script.is_paused = 0;
            if (count == 2) script.reply = words[--count];
        } else {
            execute(words, count);
        }
        while (count) FreeString(NULL, words[--count]);
        Free(words);
    }
}

/* ---- the filter */

static void drop_reply(void) {
    if (script.reply) FreeString(NULL, script.reply);
    script.reply = NULL;
}

static void use_database(int database) {
    if (script.loaded_keys) FreeDict(NULL, script.loaded_keys);
    script.loaded_keys = CreateDict(NULL);
    script.database = database;
}

static int is_reported(String *name) {
    for (char **reported = reported_names; *reported; reported++)
        if (is_word(name, *reported)) return 1;
    return 0;
}

/* The append-only file names a database only when it changes, and the store takes each part that it reads to begin in
 * the client's database. So a command that may write to another database is preceded by a PING in the current one. */
static void log_database(Context *context) {
    Replicate(context, "PING", "");
}

/* After redis.set_repl the server does not log a script's writes. So each call that changes a key gets two markers in
 * the log. The server logs a command after its keyspace events, so the store finds it between them, or misses it. */
static void mark(int is_before) {
    if (script.is_marked == is_before) return;
    script.is_marked = is_before;
    SelectDb(own_context, script.database);
    Replicate(own_context, "PING", "c", is_before ? marker_before : marker_after);
}

/* A command may change a key without an event, or be logged before its event. The module logs such a one itself. */
static int lacks_events(const String *name) {
    static const char *const names[] = {"xack", "xackdel", "xnack", "xgroup", "hexpire", "hpexpire", "hexpireat",
                                        "hpexpireat", "hgetex", "hsetex", NULL};
    for (const char *const *one = names; *one; one++)
        if (is_word(name, *one)) return 1;
    return 0;
}

/* Two events are side effects of reads, which expiring_fields.py and consumers.py journal. */
static int on_write(Context *context, int type, const char *event, String *key) {
    if (!script.loaded_keys || script.is_paused) return OK;
    /* The server always logs the DEL of a key that a command finds expired. That must not pass for the command. */
    if (script.has_expired) mark(0);
    script.has_expired = !strcmp(event, "expired");
    if (strcmp(event, "hexpired") && strcmp(event, "xgroup-createconsumer")) mark(1);
    return OK;
}

static int64_t cpu_ns(void) {
    struct timespec used;
    require(clock_gettime(CLOCK_THREAD_CPUTIME_ID, &used) == 0);
    return used.tv_sec * INT64_C(1000000000) + used.tv_nsec;
}

/* A call that the store answers loads no key, so a loop can repeat its pause forever. That time is the script's own. */
static void ask_store(String **keys, int key_count, String **words, int count) {
    int64_t began_ns = cpu_ns();
    fprintf(to_store, "*%d\r\n:%d\r\n:%d\r\n", 2 + key_count + count, script.database, key_count);
    write_strings(keys, key_count);
    write_strings(words, count);
    drop_reply();
    serve_until_resumed();
    if (key_count && !script.reply) counters->loading_ns += cpu_ns() - began_ns;
}

/* The store has loaded those declared keys that it wants loaded. */
static int is_script(const String *name) {
    const char *bytes = StringPtrLen(name, NULL);
    return !strncasecmp(bytes, "eval", 4) || !strncasecmp(bytes, "fcall", 5);
}

static void filter(Filtered *command) {
    if (!script.loaded_keys || script.is_paused || is_script(CommandFilterArgGet(command, 0))) return;
    if (is_word(CommandFilterArgGet(command, 0), "dynomite.end")) return;
    mark(0);
    fixed_ms = 0;
    int count = CommandFilterArgsCount(command), key_count = 0, new_count = 0;
    String **words = Alloc(count * sizeof *words);
    for (int i = 0; i < count; i++) words[i] = CommandFilterArgGet(command, i);
    int *positions = GetCommandKeys(own_context, words, count, &key_count);
    if (!positions) key_count = 0;
    String **new_keys = Alloc((key_count + 1) * sizeof *new_keys);
    for (int i = 0; i < key_count; i++)
        if (DictSet(script.loaded_keys, words[positions[i]], NULL) == OK) new_keys[new_count++] = words[positions[i]];

    int database = selected_by(words, count);
    if (database >= 0 || is_word(words[0], "move") || is_word(words[0], "copy")) {
        SelectDb(own_context, script.database);
        log_database(own_context);
    }
    if (database >= 0) {
        use_database(database);
    } else if (new_count || is_reported(words[0]) || (script.reports_all && key_count)) {
        ask_store(new_keys, new_count, words, count);
        while (script.reply && new_count) DictDel(script.loaded_keys, new_keys[--new_count], NULL);
        if (script.reply && is_word(script.reply, "write"))
            CommandFilterArgInsert(command, 0, CreateString(NULL, "dynomite.write", strlen("dynomite.write")));
        else if (script.reply)
            CommandFilterArgReplace(command, 0, CreateString(NULL, "dynomite.reply", strlen("dynomite.reply")));
    }
    if (!script.reply && key_count && lacks_events(words[0]))
        CommandFilterArgInsert(command, 0, CreateString(NULL, "dynomite.logged", strlen("dynomite.logged")));
    Free(new_keys);
    Free(positions);
    Free(words);
}

/* ---- commands */

/* DYNOMITE.BEGIN ALL|NEW key...: the next command is a script, and the store has loaded these keys. */
static int begin_command(Context *context, String **words, int count) {
    counters->scripts = (counters->scripts + 1) | 1;
    /* Redis 7.0 reads the clock again when a script begins. So the clock stops until the script's first call. */
    if (GetServerVersion() < REDIS_7_2 && GetContextFlags(context) & IN_MULTI) fixed_ms = transaction_ms;
    use_database(GetSelectedDb(context));
    for (int i = 2; i < count; i++) DictSet(script.loaded_keys, words[i], NULL);
    script.reports_all = count > 1 && is_word(words[1], "all");
    return ReplyWithSimpleString(context, "OK");
}

/* DYNOMITE.END: the script has returned. */
static int end_command(Context *context, String **words, int count) {
    counters->scripts += counters->scripts & 1;
    fixed_ms = 0;
    mark(0);
    if (script.loaded_keys) FreeDict(NULL, script.loaded_keys);
    script.loaded_keys = NULL;
    drop_reply();
    return ReplyWithSimpleString(context, "OK");
}

/* DYNOMITE.LOGDB: precedes MOVE and COPY; see log_database. */
static int logdb_command(Context *context, String **words, int count) {
    log_database(context);
    return ReplyWithSimpleString(context, "OK");
}

/* DYNOMITE.UNLOGGED command...: executes a command without writing it to the append-only file. */
static int unlogged_command(Context *context, String **words, int count) {
    Reply *reply = count < 2 ? NULL : Call(context, StringPtrLen(words[1], NULL), "v", words + 2, (size_t)count - 2);
    if (!reply) return ReplyWithError(context, "ERR DYNOMITE.UNLOGGED needs a valid command");
    ReplyWithCallReply(context, reply);
    FreeCallReply(reply);
    return OK;
}

/* Sends one RESP2 value that the store has encoded, and returns where the next one begins. */
static const char *relay(Context *context, const char *value) {
    const char *rest = strstr(value, "\r\n") + 2;
    long long number = strtoll(value + 1, NULL, 10);
    if (value[0] == '-') {
        char *message = strndup(value + 1, rest - value - 3);
        require(message != NULL);
        ReplyWithError(context, message);
        free(message);
    } else if (value[0] == '+') {
        char *status = strndup(value + 1, rest - value - 3);
        require(status != NULL);
        ReplyWithSimpleString(context, status);
        free(status);
    } else if (value[0] == ':') {
        ReplyWithLongLong(context, number);
    } else if (number < 0) {
        ReplyWithNull(context);
    } else if (value[0] == '$') {
        ReplyWithStringBuffer(context, rest, number);
        rest += number + 2;
    } else {
        ReplyWithArray(context, number);
        while (number--) rest = relay(context, rest);
    }
    return rest;
}

/* DYNOMITE.REPLY: the filter turns a command that the store has answered into this one. */
static int reply_command(Context *context, String **words, int count) {
    if (!script.reply || is_word(script.reply, "write"))
        return ReplyWithError(context, "ERR DYNOMITE.REPLY is for internal use");
    relay(context, StringPtrLen(script.reply, NULL));
    drop_reply();
    return OK;
}

/* DYNOMITE.WRITE command...: a write that the store executes. It must wait for this call, because only the server knows
 * whether the script may write, and must know that it has. If the store declines, it has loaded the keys. */
static int write_command(Context *context, String **words, int count) {
    if (!script.reply || !is_word(script.reply, "write") || count < 2)
        return ReplyWithError(context, "ERR DYNOMITE.WRITE is for internal use");
    ask_store(NULL, 0, words, count);
    if (script.reply) return reply_command(context, words, count);
    Reply *reply = Call(context, StringPtrLen(words[1], NULL), "!v", words + 2, (size_t)count - 2);
    require(reply != NULL);
    ReplyWithCallReply(context, reply);
    FreeCallReply(reply);
    return OK;
}

/* DYNOMITE.LOGGED command...: executes a script's write, and logs it in spite of redis.set_repl. */
static int logged_command(Context *context, String **words, int count) {
    if (count < 2 || !lacks_events(words[1])) return ReplyWithError(context, "ERR DYNOMITE.LOGGED is for internal use");
    script.is_paused = 1;
    Reply *reply = Call(context, StringPtrLen(words[1], NULL), "!0v", words + 2, (size_t)count - 2);
    script.is_paused = 0;
    if (!reply) return ReplyWithError(context, "ERR DYNOMITE.LOGGED needs a valid command");
    ReplyWithCallReply(context, reply);
    FreeCallReply(reply);
    return OK;
}

int RedisModule_OnLoad(Context *context, String **arguments, int count) {
    int (*get_api)(const char *, void *) = *(int (**)(const char *, void *))context;
    long long fd;
#define RESOLVE(result, name, parameters) \
    if (get_api("RedisModule_" #name, &name) != OK) return FAILED;
    API(RESOLVE)
    SetModuleAttribs(context, "dynomite", 1, 1);
    if (count < 4 || StringToLongLong(arguments[1], &fd) != OK) return FAILED;
    counters = mmap(NULL, sizeof *counters, PROT_READ | PROT_WRITE, MAP_SHARED, (int)fd, 0);
    marker_before = strdup(StringPtrLen(arguments[2], NULL));
    marker_after = strdup(StringPtrLen(arguments[3], NULL));
    if (counters == MAP_FAILED || !marker_before || !marker_after) return FAILED;
    if (StringToLongLong(arguments[0], &fd) != OK) return FAILED;
    from_store = fdopen((int)fd, "r");
    to_store = fdopen(dup((int)fd), "w");
    reported_names = calloc(count, sizeof *reported_names);
    if (!from_store || !to_store || !reported_names) return FAILED;
    for (int i = 4; i < count; i++) reported_names[i - 4] = strdup(StringPtrLen(arguments[i], NULL));
    own_context = GetDetachedThreadSafeContext(context);
    return CreateCommand(context, "dynomite.begin", begin_command, "deny-script", 0, 0, 0)
        || CreateCommand(context, "dynomite.end", end_command, "deny-script", 0, 0, 0)
        || CreateCommand(context, "dynomite.logdb", logdb_command, "deny-script", 0, 0, 0)
        || CreateCommand(context, "dynomite.unlogged", unlogged_command, "deny-script", 0, 0, 0)
        || CreateCommand(context, "dynomite.clock", clock_command, "deny-script", 0, 0, 0)
        || CreateCommand(context, "dynomite.write", write_command, "write", 0, 0, 0)
        || CreateCommand(context, "dynomite.reply", reply_command, "", 0, 0, 0)
        || CreateCommand(context, "dynomite.logged", logged_command, "write", 0, 0, 0)
        || SubscribeToKeyspaceEvents(context, WRITE_EVENTS, on_write)
        || !RegisterCommandFilter(context, filter, 0);
}
