<?php
return [
    'env' => env('APP_ENV'),
    'debug' => (bool) env('APP_DEBUG'),
    'key' => env('APP_KEY'),
    'cipher' => 'AES-256-CBC',
    'locale' => 'en',
    'providers' => Illuminate\Support\ServiceProvider::defaultProviders()->toArray(),
];
