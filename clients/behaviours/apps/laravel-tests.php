<?php // The tests of an application, which test_laravel.py runs with PHPUnit and without a node.

use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Support\Facades\{RateLimiter, Route};
use Spillgate\Laravel\{RateLimit, Throttle};

require_once 'Illuminate/autoload.php';
require_once 'Mockery/autoload.php';

final class ApplicationTest extends Illuminate\Foundation\Testing\TestCase
{
    public function createApplication()
    {
        $_SERVER['HTTP_HOST'] = 'localhost';
        return require __DIR__ . '/index.php';
    }

    public static function throttles(): array
    {
        return [['throttle:api'], ['throttle:api'], ['throttle:2,1440'], [Throttle::class . ':2,1440']];
    }

    /** @dataProvider throttles */
    public function testEachTestHasItsOwnCounts(string $throttle): void
    {
        Route::post('login', fn () => 'Hello')->middleware($throttle);

        $this->postJson('login')->assertOk();
        $this->postJson('login')->assertOk();
        $denial = $this->postJson('login')->assertStatus(429);
        $this->assertGreaterThan(80_000, $denial->headers->get('Retry-After'));

        $this->travel(2)->days();
        $this->postJson('login')->assertOk();
    }

    public function testTheFacadeCanBeMocked(): void
    {
        RateLimiter::shouldReceive('tooManyAttempts')->with('ann', 5)->once()->andReturn(true);

        $this->assertTrue(RateLimiter::tooManyAttempts('ann', 5));
    }

    public function testAThrottleObeysAFacadeThatIsMocked(): void
    {
        RateLimiter::shouldReceive('limiter')->andReturn(fn () => Limit::perDay(2));
        RateLimiter::shouldReceive('tooManyAttempts')->andReturn(true);
        RateLimiter::shouldReceive('availableIn')->andReturn(7);

        $this->getJson('/')->assertStatus(429)->assertHeader('Retry-After', 7);
    }

    public function testALimitOfSpillgateCanBeLeftOut(): void
    {
        config(['services.spillgate.unavailable' => 'deny']);
        Route::get('export', fn () => 'Hello')->middleware(RateLimit::class . ':exports,user');
        $this->getJson('export')->assertStatus(429);

        $this->withoutMiddleware(RateLimit::class);
        $this->getJson('export')->assertOk();
    }
}
