<?php
// What each program here is told, and where its workers write down the jobs that they have done.

define("HOST", parse_url(getenv("REDIS_URL"), PHP_URL_HOST));
define("PORT", parse_url(getenv("REDIS_URL"), PHP_URL_PORT));
define("DATABASE", (int) substr(parse_url(getenv("REDIS_URL"), PHP_URL_PATH), 1));
// phpredis 5 takes any error for EXEC as the head of its replies, and waits for these.
ini_set("default_socket_timeout", "5");

function done(int $number): void
{
    file_put_contents(getenv("LEDGER"), "$number\n", FILE_APPEND);
}

// Of the jobs to be sent. One counts as acknowledged when the next is asked for.
function numbers(): Generator
{
    for ($number = (int) getenv("FIRST"); $number < (int) getenv("JOBS"); $number++) {
        yield $number;
        file_put_contents(getenv("SENT"), "$number\n", FILE_APPEND);
    }
}

function check(mixed $found, mixed $wanted): void
{
    if ($found != $wanted) {
        throw new RuntimeException("wrong result: " . json_encode($found) . " instead of " . json_encode($wanted));
    }
}
