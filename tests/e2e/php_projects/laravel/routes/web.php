<?php
app('router')->get('/state', fn () => [
    'is_debug' => config('app.debug') || !app()->isProduction(),
    'has_own_key' => decrypt(encrypt(true)),
    'scheme' => request()->getScheme(),
    'of_file' => env('OF_FILE'),
    'driver' => app('db')->connection()->getDriverName(),
    'notes' => app('db')->table('notes')->count(),
]);
