<?php // The routes of laravel.php for the table of behaviours.

use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Support\Facades\{RateLimiter, Route};

RateLimiter::for('api', fn ($request) => Limit::perDay(2)->by($request->key));

Route::get('/', fn () => "Hello\n")->middleware(getenv('KEY') === 'address' ? 'throttle:2,1440' : 'throttle:api');
Route::get('login', fn () => abort(401))->middleware('throttle:api');
