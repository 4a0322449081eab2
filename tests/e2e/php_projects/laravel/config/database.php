<?php
return [
    'default' => env('DB_CONNECTION', 'sqlite'),
    'migrations' => 'migrations',
    'connections' => [
        'sqlite' => ['driver' => 'sqlite', 'database' => database_path('database.sqlite')],
        'pgsql' => ['driver' => 'pgsql', 'url' => env('DB_URL'), 'search_path' => 'public'],
    ],
];
